local t = redis.call('TIME')
local now = t[1] * 1000 + math.floor(t[2] / 1000)
local due = string.sub(ARGV[3], 1, 1) == '@' and string.sub(ARGV[3], 2) or string.format('%.0f', now + ARGV[3])
local fields = {}
for k = 4, #ARGV do fields[k - 3] = ARGV[k] end
local r = redis.pcall('HSETNX', KEYS[2], ARGV[2], cmsgpack.pack(fold(fields)))  -- takes memory, and comes first: refused, nothing has happened
if type(r) == 'table' then return string.find(r.err, 'OOM ') and { 'oom' } or r end
local known = r == 0 and redis.call('ZSCORE', KEYS[1], ARGV[2])       -- not if a key of another type refused that
if known then return { 'known', string.format('%.0f', math.floor(known)) } end
redis.call('ZADD', KEYS[1], next_score(KEYS[1], tonumber(due)), ARGV[2])
redis.call('ZADD', KEYS[3], 'LT', due, ARGV[1])
return { 'ok', due }
