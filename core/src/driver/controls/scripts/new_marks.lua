-- Finds out which cancel marks have been written within the last ten minutes. It may also find older ones.
-- KEYS: the topic's cancel marks. ARGV: the marks.
-- Reply: for each mark, '' if it was found, else nil.
local reply, new = {}, nil
if #ARGV > 2 then -- one read instead of many; ZMSCORE is not in the smallest ACL
  -- In every release, a mark lasts for at least seven days.
  local from = string.format('%.0f', (redis.call('TIME')[1] + 7 * 86400 - 600) * 1000)
  local marks = redis.call('ZRANGEBYSCORE', KEYS[1], from, '+inf', 'LIMIT', 0, 2000)
  new = #marks < 2000 and {} or nil
  for i = 1, new and #marks or 0 do new[marks[i]] = true end
end
for i, mark in ipairs(ARGV) do
  reply[i] = (new and new[mark] or not new and redis.call('ZSCORE', KEYS[1], mark)) and '' or false
end
return reply
