-- KEYS: triples of a stream, its topic's meta hash and its group registry. ARGV: bytes to read.
-- Returns {length, 1 if any entry is unfinished, retention, 1 if a registered group is missing} per triple, until the
-- byte limit is reached.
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
local function lacks_group(key, registry)
  local known, entries = {}, redis.call('HGETALL', registry)
  for _, g in ipairs(redis.call('XINFO', 'GROUPS', key)) do
    for k = 1, #g, 2 do if g[k] == 'name' then known[g[k + 1]] = true end end
  end
  for k = 1, #entries, 2 do
    if not known[entries[k]] and string.find(entries[k + 1], '^%d+ live ') then return true end
  end
end
for i = 1, #KEYS, 3 do
  local length = redis.call('XLEN', KEYS[i])
  local exists = length > 0 or redis.call('EXISTS', KEYS[i]) == 1
  local retention = length > 0 and redis.call('HGET', KEYS[i + 1], 'retention') or ''
  local is_partition = string.find(KEYS[i], ':p:%d+$') or not string.find(KEYS[i], 'stream:topic:', 1, true)
  local lacks = length > 0 and is_partition and lacks_group(KEYS[i], KEYS[i + 2])
  out[#out + 1] = { length, exists and unfinished(KEYS[i]) and 1 or 0, retention, lacks and 1 or 0 }
  if budget <= 0 then break end
end
return out
