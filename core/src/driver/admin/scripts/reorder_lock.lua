-- Takes, renews or releases the lock that lets one drain at a time restore the order of a stream.
-- KEYS: the lock. ARGV: the holder, and the lifetime in milliseconds, or 0 to release it.
-- Reply: 0 if another drain holds the lock, otherwise 1.
local holder = redis.call('GET', KEYS[1])
if holder and holder ~= ARGV[1] then return 0 end
redis.call('DEL', KEYS[1]) -- a full server accepts this write, and then the next
if ARGV[2] ~= '0' then redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2]) end
return 1
