-- Removes items from a bucket.
-- KEYS: the bucket's items, bodies and index; if this ends their jobs, the topic's endings. ARGV: the partition, the items.
-- Reply: how many existed.
local n = 0
for i = 2, #ARGV do
  local removed = redis.call('ZREM', KEYS[1], ARGV[i])
  if removed == 1 and KEYS[4] then end_scheduled(KEYS[4], KEYS[2], ARGV[i], 'cancelled') end
  n = n + removed
  redis.call('HDEL', KEYS[2], ARGV[i])
end
local nx = redis.call('ZRANGE', KEYS[1], 0, 0, 'WITHSCORES')
if nx[2] then redis.call('ZADD', KEYS[3], nx[2], ARGV[1]) else redis.call('ZREM', KEYS[3], ARGV[1]) end
return n
