-- KEYS: the store id, a key of another hash slot. ARGV: the end of a new id. Reply: 1 if it has set the id.
redis.call('EXISTS', (string.gsub(KEYS[1], 'streaming:mq:store$', 'streaming:mq:draining')))
local t = redis.call('TIME')
local ms = t[1] * 1000 + math.floor(t[2] / 1000)
local id = string.format('%08x-%04x-8f10-8a7a-%s', math.floor(ms / 65536), ms % 65536, ARGV[1])
return (redis.pcall('SET', KEYS[1], id, 'NX') or {}).ok and 1 or 0
