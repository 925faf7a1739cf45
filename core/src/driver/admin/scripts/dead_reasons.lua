-- KEYS: a dead-letter stream. ARGV: the most entries, the most bytes to read.
-- Returns the newest entries like XREVRANGE, with only the start of their reason, group and time.
local out, to, budget = {}, '+', tonumber(ARGV[2])
while #out < tonumber(ARGV[1]) and budget > 0 do
  local e = redis.call('XREVRANGE', KEYS[1], to, '-', 'COUNT', 1)[1]
  if not e then break end
  local kept = {}
  for i = 1, #e[2], 2 do
    local name, value = e[2][i], e[2][i + 1]
    budget = budget - #name - #value
    if #kept < 6 and (name == 'dead-reason' or name == 'dead-group' or name == 'dead-ms') then
      kept[#kept + 1] = name
      kept[#kept + 1] = string.sub(value, 1, 1000)
    end
  end
  out[#out + 1], to = { e[1], kept }, '(' .. e[1]
end
return out
