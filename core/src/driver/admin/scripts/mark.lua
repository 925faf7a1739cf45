-- KEYS: the drain mark. Returns 1 if this call set it.
local t = redis.call('TIME')
redis.call('PERSIST', KEYS[1]) -- a full server accepts this write, and then every later write of the script
return redis.call('SET', KEYS[1], string.format('%.0f', t[1] * 1000 + math.floor(t[2] / 1000)), 'NX') and 1 or 0
