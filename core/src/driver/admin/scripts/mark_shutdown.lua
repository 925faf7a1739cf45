-- KEYS: the drain mark. ARGV: its lifetime in ms. A mark without a lifetime is an operator's, and stays as it is.
if redis.call('PTTL', KEYS[1]) == -1 then return 0 end
local t = redis.call('TIME')
redis.call('PERSIST', KEYS[1]) -- a full server accepts this write, and then every later write of the script
redis.call('SET', KEYS[1], string.format('%.0f', t[1] * 1000 + math.floor(t[2] / 1000)), 'NX')
return redis.call('PEXPIRE', KEYS[1], ARGV[1])
