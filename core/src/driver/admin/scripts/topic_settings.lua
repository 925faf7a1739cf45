-- KEYS: pairs of a topic's meta hash and its group registry.
-- Reply: {{partitions, version, partitionCount, retention}, registry} per topic.
local topics = {}
for i = 1, #KEYS, 2 do
  local meta = redis.call('HMGET', KEYS[i], 'partitions', 'version', 'partitionCount', 'retention')
  topics[#topics + 1] = { meta, redis.call('HGETALL', KEYS[i + 1]) }
end
return topics
