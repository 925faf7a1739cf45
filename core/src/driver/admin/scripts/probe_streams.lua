-- KEYS: pairs of a stream and its topic's meta hash. ARGV: bytes to read.
-- Returns {length, 1 if any entry is unfinished, retention} per pair, until the byte limit is reached.
local budget, out = tonumber(ARGV[1]), {}
local function unfinished(key)
  local groups = redis.call('XINFO', 'GROUPS', key)
  for _, g in ipairs(groups) do
    local r = {}
    for k = 1, #g, 2 do r[g[k]] = g[k + 1] end
    if r.pending > 0 then return true end
    local e = redis.call('XRANGE', key, '(' .. r['last-delivered-id'], '+', 'COUNT', 1)[1]
    if e then
      for _, v in ipairs(e[2]) do budget = budget - #v end
      return true
    end
  end
  return #groups == 0 and redis.call('XLEN', key) > 0
end
for i = 1, #KEYS, 2 do
  local length = redis.call('XLEN', KEYS[i])
  local exists = length > 0 or redis.call('EXISTS', KEYS[i]) == 1
  local retention = length > 0 and redis.call('HGET', KEYS[i + 1], 'retention') or ''
  out[#out + 1] = { length, exists and unfinished(KEYS[i]) and 1 or 0, retention }
  if budget <= 0 then break end
end
return out
