-- Stores the roster entries that are not older than the stored ones.
-- ARGV: the full name of a roster, then pairs of a store id and its entry. An entry that is only a version is deleted.
-- Reply: the roster, as from HGETALL.
local key = ARGV[1]
local function version(entry) return tonumber(string.match(entry or '', '^%d+')) or 0 end
if #ARGV > 1 then redis.call('PERSIST', key) end    -- after this write, full memory does not refuse the others
for i = 2, #ARGV, 2 do
  local store, entry = ARGV[i], ARGV[i + 1]
  if version(entry) >= version(redis.call('HGET', key, store)) then
    if string.find(entry, ' ') then redis.call('HSET', key, store, entry) else redis.call('HDEL', key, store) end
  end
end
return redis.call('HGETALL', key)
