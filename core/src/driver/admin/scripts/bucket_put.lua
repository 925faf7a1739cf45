-- KEYS: a bucket's items, bodies and index.
-- ARGV: the clock offset in milliseconds, the partition, then per message: number of values, item, due time, fields.
-- A bucket holds one run of a scheduled id, so the later one stays. Needs lib/run.lua.
local function replaces_run(item, fields)
  local _, old = job_of(unpacked(redis.call('HGET', KEYS[2], item)))
  local id, new = job_of(fields)
  return id == item and (new or 0) > (old or 0) and redis.call('HSET', KEYS[2], item, cmsgpack.pack(fields))
end
local a = 3
while a <= #ARGV do
  local last, item, due, fields = a + ARGV[a], ARGV[a + 1], string.format('%.17g', ARGV[a + 2] + ARGV[1]), {}
  for k = a + 3, last do fields[#fields + 1] = ARGV[k] end
  -- A full server refuses the first HSETNX, before anything is written.
  local is_new = redis.call('HSETNX', KEYS[2], item, cmsgpack.pack(fields)) == 1 or replaces_run(item, fields)
  if is_new or not redis.call('ZSCORE', KEYS[1], item) then
    redis.call('ZADD', KEYS[1], due, item)
    redis.call('ZADD', KEYS[3], 'LT', string.format('%.0f', math.floor(due)), ARGV[2])
  end
  a = last + 1
end
return 1
