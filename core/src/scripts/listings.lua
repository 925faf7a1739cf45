-- Changes the fields of a roster that still have the expected value, and renews the digest: a sum of the versions.
-- ARGV: the full name of the roster, then each field with its expected value and its new value. Empty means none.
-- Reply: the roster, as from HGETALL.
local key = ARGV[1]
if #ARGV > 1 then
  redis.call('PERSIST', key)    -- after this write, full memory does not refuse the others
  for i = 2, #ARGV, 3 do
    local field, new = ARGV[i], ARGV[i + 2]
    if (redis.call('HGET', key, field) or '') == ARGV[i + 1] then
      if new == '' then redis.call('HDEL', key, field) else redis.call('HSET', key, field, new) end
    end
  end
  local all, sum = redis.call('HGETALL', key), 0
  for i = 1, #all, 2 do
    local version = string.sub(all[i], 1, 1) == '@' and string.match(all[i + 1], '^%d+') or '0'
    sum = sum + tonumber(string.sub(version, -11))
  end
  -- A copy without a digest is read in full, so the next poll adds the missing field.
  if redis.call('HGET', key, 'listed') then redis.call('HSET', key, 'digest', string.format('%.0f', sum)) end
end
return redis.call('HGETALL', key)
