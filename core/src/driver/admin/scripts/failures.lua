-- Samples the messages of one group and partition that have failed, whether they wait for a retry or are running again.
-- KEYS: the partition, its retry stream, and the retry bucket's items and bodies.
-- ARGV: group, the most messages of each kind, the most bytes to read.
-- Reply: the number that have failed, the most failures of one, and the greatest age in milliseconds.
local now, budget, failed, most, oldest = now_ms(), tonumber(ARGV[3]), 0, 0, 0
local function add(id, fields, deliveries)
  local f = {}
  for k = 1, #fields, 2 do f[fields[k]], budget = fields[k + 1], budget - #fields[k + 1] end
  local failures = (tonumber(f.attempt) or 1) + deliveries - 2
  if failures > 0 then
    failed, most = failed + 1, math.max(most, failures)
    oldest = math.max(oldest, now - (id_ms(f.origin or id) or now))
  end
end
for _, item in ipairs(redis.call('ZRANGE', KEYS[3], 0, ARGV[2] - 1)) do
  local body = budget > 0 and redis.call('HGET', KEYS[4], item)
  if body then add(nil, cmsgpack.unpack(body), 1) end
end
for k = 1, 2 do
  for _, p in ipairs(redis.pcall('XPENDING', KEYS[k], ARGV[1], '-', '+', ARGV[2])) do
    local entry = k == 2 and budget > 0 and redis.call('XRANGE', KEYS[k], p[1], p[1])[1]
    add(p[1], entry and entry[2] or {}, p[4])
  end
end
return { failed, most, oldest }
