-- KEYS: a stream. ARGV: the XRANGE start and end, then the most entries and bytes to read.
-- Returns the age in milliseconds of the oldest message among them, or nil if there is no entry.
local now, from, budget, age = now_ms(), ARGV[1], tonumber(ARGV[4]), nil
for _ = 1, tonumber(ARGV[3]) do
  local entry = redis.call('XRANGE', KEYS[1], from, ARGV[2], 'COUNT', 1)[1]
  if not entry then break end
  age = math.max(age or 0, now - (stored_ms(KEYS[1], entry, now) or now))
  from, budget = '(' .. entry[1], budget - entry_bytes(entry)
  if budget <= 0 or entry[1] == ARGV[2] then break end
end
return age
