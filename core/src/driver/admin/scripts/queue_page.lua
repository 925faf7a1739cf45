-- KEYS: a list queue or its delayed set. ARGV: elements to skip, elements to return, bytes.
-- Returns {message} or {message, due time} per element, oldest first.
local list, budget, out = redis.call('TYPE', KEYS[1]).ok == 'list', tonumber(ARGV[3]), {}
for i = tonumber(ARGV[1]), ARGV[1] + ARGV[2] - 1 do
  local e = list and { redis.call('LINDEX', KEYS[1], -1 - i) } or redis.call('ZRANGE', KEYS[1], i, i, 'WITHSCORES')
  if not e[1] then break end
  out[#out + 1], budget = e, budget - #e[1]
  if budget <= 0 then break end
end
return out
