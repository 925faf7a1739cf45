local t = redis.call('TIME')
local now = t[1] * 1000 + math.floor(t[2] / 1000)
redis.call('PERSIST', KEYS[2])                      -- a write that memory pressure does not refuse: nothing is added
local due = redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', string.format('(%.0f', now + 1), 'LIMIT', 0, tonumber(ARGV[1]))
for _, m in ipairs(due) do
  redis.call('LPUSH', KEYS[2], m)
  redis.call('ZREM', KEYS[1], m)
end
local nx = redis.call('ZRANGE', KEYS[1], 0, 0, 'WITHSCORES')
return { #due, nx[2] and math.max(0, math.floor(nx[2] - now)) or -1, string.format('%.0f', now) }
