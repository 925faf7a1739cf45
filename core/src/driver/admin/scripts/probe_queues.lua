-- KEYS: lists and sorted sets. ARGV: bytes to read.
-- Returns {length, 1 if the first or last element is a message envelope} per key, until the byte limit is reached.
local budget, out = tonumber(ARGV[1]), {}
local uuid = string.rep('%x', 8) .. string.rep('%-%x%x%x%x', 4) .. string.rep('%x', 8)
local function envelope(m)
  if not m then return false end
  budget = budget - #m
  if string.sub(m, 1, 4) == '\31\194\139\8' then return true end -- gzip, with each byte encoded as a character
  if string.find(m, '^{"id":"' .. uuid .. '","message":') and string.find(string.sub(m, -512), ',"from":"[^"]*"}$') then return true end
  local ok, v = pcall(cjson.decode, m)
  if not ok or type(v) ~= 'table' or type(v.id) ~= 'string' or type(v.from) ~= 'string' or v.message == nil then return false end
  v.from, v.message = nil, nil
  return next(v, (next(v))) == nil and string.find(v.id, '^' .. uuid .. '$')
end
for i, key in ipairs(KEYS) do
  local kind, length, found = redis.call('TYPE', key).ok, 0, false
  if kind == 'list' then
    length, found = redis.call('LLEN', key), envelope(redis.call('LINDEX', key, 0)) or envelope(redis.call('LINDEX', key, -1))
  elseif kind == 'zset' then
    length, found = redis.call('ZCARD', key), envelope(redis.call('ZRANGE', key, 0, 0)[1]) or envelope(redis.call('ZRANGE', key, -1, -1)[1])
  end
  out[i] = { length, found and 1 or 0 }
  if budget <= 0 then break end
end
return out
