-- KEYS: a list queue or its delayed set. ARGV: elements to skip, elements to return, bytes, then the milliseconds from
-- now within which due messages are left out, or '' for none.
-- Returns {message} or {message, due time} per element, oldest first.
local list, budget, out = redis.call('TYPE', KEYS[1]).ok == 'list', tonumber(ARGV[3]), {}
local t = redis.call('TIME')
local from = ARGV[4] == '' and '-inf' or string.format('%.0f', t[1] * 1000 + math.floor(t[2] / 1000) + ARGV[4])
for i = tonumber(ARGV[1]), ARGV[1] + ARGV[2] - 1 do
  local e = list and { redis.call('LINDEX', KEYS[1], -1 - i) } or redis.call('ZRANGEBYSCORE', KEYS[1], from, '+inf', 'WITHSCORES', 'LIMIT', i, 1)
  if not e[1] then break end
  out[#out + 1], budget = e, budget - #e[1]
  if budget <= 0 then break end
end
return out
