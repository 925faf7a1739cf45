-- ARGV: a database, or '' for the connection's own; the full name of a drain mark. Deletes the mark if it has a lifetime.
if ARGV[1] ~= '' then redis.call('SELECT', ARGV[1]) end
return redis.call('PTTL', ARGV[2]) >= 0 and redis.call('DEL', ARGV[2]) or 0
