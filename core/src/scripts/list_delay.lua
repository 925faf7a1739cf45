local t = redis.call('TIME')
local now = t[1] * 1000 + math.floor(t[2] / 1000)
local due = string.sub(ARGV[1], 1, 1) == '@' and tonumber(string.sub(ARGV[1], 2)) or now + ARGV[1]
local m = #KEYS == 2 and ARGV[3]
for i = 3, #KEYS do m = m or redis.call('LINDEX', KEYS[i], 0) end
if not m then return { 'gone' } end
if ARGV[2] == 'back' then redis.call('PERSIST', KEYS[1]) end      -- it was in the queue before: memory pressure does not refuse it
local r = redis.pcall('ZADD', KEYS[1], next_score(KEYS[1], due), m)      -- takes memory, and comes first: refused, nothing has happened
if type(r) == 'table' then return string.find(r.err, 'OOM ') and { 'oom' } or r end
redis.call('SET', KEYS[2], '', 'PX', string.format('%.0f', math.max(1, due - now)), 'NX')
for i = 3, #KEYS do redis.call('DEL', KEYS[i]) end
return { 'ok', string.format('%.0f', due) }
