-- KEYS: the store id, a key of another hash slot. Reply: whether an undeclared key exists.
return redis.call('EXISTS', (string.gsub(KEYS[1], 'streaming:mq:store$', 'streaming:mq:draining')))
