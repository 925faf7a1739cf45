-- KEYS: a retry bucket's items and bodies, and its retry stream. ARGV: items to skip, items to return, bytes, a time.
-- Returns for each item 1 if skip.lua discards it in a reset to after that time, and 0 otherwise.
local budget, start, now, out = tonumber(ARGV[3]), tonumber(ARGV[4]), now_ms(), {}
for i, item in ipairs(redis.call('ZRANGE', KEYS[1], ARGV[1], ARGV[1] + ARGV[2] - 1)) do
  local body = redis.call('HGET', KEYS[2], item) or ''
  local ok, fields = pcall(cmsgpack.unpack, body)
  local ms = stored_ms(KEYS[3], { '0-0', ok and type(fields) == 'table' and fields or {} }, now)
  out[i], budget = (ms and ms <= start or not ms and is_recent(start, now)) and 1 or 0, budget - #body
  if budget <= 0 then break end
end
return out
