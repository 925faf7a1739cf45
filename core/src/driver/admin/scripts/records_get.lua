-- Reads job records for a drain.
-- KEYS: records. ARGV: the size in bytes at which to stop, and the time in ms at which an earlier copy began, or 0.
-- Reply: for the first keys, at least one, their groups and values. A key that is unchanged since then has none.
local reply, bytes, most, since = {}, 0, tonumber(ARGV[1]), tonumber(ARGV[2])
for i, key in ipairs(KEYS) do
  local values, is_new = redis.call('HGETALL', key), since == 0
  for k = 2, #values, 2 do
    bytes = bytes + #values[k - 1] + #values[k]
    is_new = is_new or tonumber(string.match(values[k], '^%a+ %d+ %S+ (%d+)') or since) >= since
  end
  reply[i] = is_new and values or {}
  if bytes >= most then break end
end
return reply
