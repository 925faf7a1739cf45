-- KEYS: deduplication records. Reply: for each, its remaining milliseconds if the message was handled, or else 0.
local lifetimes = {}
for i, key in ipairs(KEYS) do
  lifetimes[i] = redis.call('GET', key) == '' and math.max(0, redis.call('PTTL', key)) or 0
end
return lifetimes
