-- Records that a drain has moved messages to this broker until now. KEYS: the record. Reply: 1.
local t = redis.call('TIME')
redis.call('PERSIST', KEYS[1]) -- a full server accepts this write, and then the next
redis.call('SET', KEYS[1], string.format('%.0f', t[1] * 1000 + math.floor(t[2] / 1000)), 'PX', 604800000)
return 1
