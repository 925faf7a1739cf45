-- XDEL that also deletes the separate payloads of the Java layout.
-- KEYS: a stream. ARGV: entry ids. Reply: the number of deleted entries.
return xdel(KEYS[1], ARGV)
