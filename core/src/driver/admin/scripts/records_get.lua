-- Reads job records for a drain.
-- KEYS: records. ARGV: the size in bytes at which to stop.
-- Reply: for the first keys, at least one, their groups and values.
local reply, bytes = {}, 0
for i, key in ipairs(KEYS) do
  reply[i] = redis.call('HGETALL', key)
  for _, value in ipairs(reply[i]) do bytes = bytes + #value end
  if bytes >= tonumber(ARGV[1]) then break end
end
return reply
