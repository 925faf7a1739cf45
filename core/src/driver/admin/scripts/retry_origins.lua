-- KEYS: a retry bucket's items and bodies. ARGV: items to skip, items to return, bytes.
-- Returns the id of each item's original entry, or 0-0 if it has none.
local budget, out = tonumber(ARGV[3]), {}
for i, item in ipairs(redis.call('ZRANGE', KEYS[1], ARGV[1], ARGV[1] + ARGV[2] - 1)) do
  local body = redis.call('HGET', KEYS[2], item) or ''
  local ok, fields = pcall(cmsgpack.unpack, body)
  out[i], budget = '0-0', budget - #body
  if ok and type(fields) == 'table' then
    for k = 1, #fields, 2 do
      if fields[k] == 'origin' and string.find(fields[k + 1], '^%d+%-%d+$') then out[i] = fields[k + 1] end
    end
  end
  if budget <= 0 then break end
end
return out
