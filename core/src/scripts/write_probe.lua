-- KEYS: a probe key. Reply: OK.
redis.call('PERSIST', KEYS[1]) -- a full server accepts this write, and then the next
return redis.call('SET', KEYS[1], '', 'PX', 30000)
