-- KEYS: a list queue. ARGV: messages, oldest first, so that LREM finds each at the tail.
for _, m in ipairs(ARGV) do redis.call('LREM', KEYS[1], -1, m) end
return #ARGV
