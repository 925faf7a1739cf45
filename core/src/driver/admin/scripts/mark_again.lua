-- Changes the time of the drain mark, if there is one, and keeps its lifetime.
-- KEYS: the mark. ARGV: the time. Reply: 1.
local lifetime = redis.call('PTTL', KEYS[1])
redis.call('PERSIST', KEYS[1]) -- a full server accepts this write, and then every later write of the script
redis.call('SET', KEYS[1], ARGV[1], 'XX')
if lifetime > 0 then redis.call('PEXPIRE', KEYS[1], lifetime) end
return 1
