local t = redis.call('TIME')
local now = t[1] * 1000 + math.floor(t[2] / 1000)
local out, bytes = {}, 0
local from = ARGV[1] == '-' and '-inf' or string.format('%.0f', now + ARGV[1])
local list = redis.call('ZRANGEBYSCORE', KEYS[1], from, '+inf', 'WITHSCORES', 'LIMIT', ARGV[4] or 0, tonumber(ARGV[2]))
for i = 1, #list, 2 do
  local b = redis.call('HGET', KEYS[2], list[i])
  local ok, fields = pcall(cmsgpack.unpack, b or '')
  if ok and type(fields) == 'table' then
    bytes = bytes + #b
    if #out > 0 and bytes > tonumber(ARGV[3]) then break end
    out[#out + 1] = { list[i], math.max(0, list[i + 1] - now), fields, list[i + 1] }
  end
end
return out
