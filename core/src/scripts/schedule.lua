-- Stores a message in a delay bucket.
-- KEYS: the bucket's items, bodies and index; for a debounced message, the string that names the item of its key.
-- ARGV: the partition, the item, the delay in ms or '@' and the due time, then the fields. A last argument
-- 'latest' marks a repeated send that replaces an earlier run of its id, which a failover can bring back.
-- Reply: {'ok', due time}, {'known', due time} if the item exists and is kept, or {'oom'}.
local t = redis.call('TIME')
local now = t[1] * 1000 + math.floor(t[2] / 1000)
local due = string.sub(ARGV[3], 1, 1) == '@' and string.sub(ARGV[3], 2) or string.format('%.0f', now + ARGV[3])
local fields = {}
for k = 4, #ARGV do fields[k - 3] = ARGV[k] end
local is_repeated = #fields % 2 == 1 and fields[#fields] == 'latest' and table.remove(fields)
local function key(kind, rest) return string.gsub(KEYS[3], 'streaming:mq:delay:', 'streaming:mq:' .. kind .. ':', 1) .. rest end
-- Whether the waiting run of this id gives way. It does if no group will run it.
local function is_obsolete()
  local _, old = job_of(unpacked(redis.call('HGET', KEYS[2], ARGV[2])))
  local _, new = job_of(fields)
  if not (old and new) or old >= new then return false end
  if is_repeated then return true end
  local marks, groups = key('job', ':cancelled'), redis.call('HGETALL', key('topic', ':groups'))
  local is_unwanted = is_cancelled(marks, ARGV[2], whole(old), '', now)
  for k = 1, #groups, 2 do
    if string.find(groups[k + 1], ' live ') then
      is_unwanted = is_cancelled(marks, ARGV[2], whole(old), groups[k], now)
      if not is_unwanted then break end
    end
  end
  return is_unwanted
end
local r = redis.pcall(KEYS[4] and 'HSET' or 'HSETNX', KEYS[2], ARGV[2], cmsgpack.pack(fold(fields)))  -- takes memory, and comes first: refused, nothing has happened
if type(r) == 'table' then return string.find(r.err, 'OOM ') and { 'oom' } or r end
local known = r == 0 and not KEYS[4] and redis.call('ZSCORE', KEYS[1], ARGV[2])       -- not if a key of another type refused that
if known and not is_obsolete() then return { 'known', string.format('%.0f', math.floor(known)) } end
if known then redis.call('HSET', KEYS[2], ARGV[2], cmsgpack.pack(fold(fields))) end
redis.call('ZADD', KEYS[1], next_score(KEYS[1], tonumber(due)), ARGV[2])
redis.call('ZADD', KEYS[3], 'LT', due, ARGV[1])
if KEYS[4] then
  local replaced = redis.call('GET', KEYS[4])
  redis.call('SET', KEYS[4], ARGV[2], 'PX', string.format('%.0f', due - now + 60000))
  if replaced and replaced ~= ARGV[2] then
    if redis.call('ZREM', KEYS[1], replaced) == 1 then end_scheduled(key('job', ':ended'), KEYS[2], replaced, 'replaced') end
    redis.call('HDEL', KEYS[2], replaced)
  end
  redis.call('ZADD', KEYS[3], redis.call('ZRANGE', KEYS[1], 0, 0, 'WITHSCORES')[2], ARGV[1])
end
return { 'ok', due }
