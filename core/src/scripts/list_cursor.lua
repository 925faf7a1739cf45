-- list_cursor
redis.call('PERSIST', KEYS[1])                      -- after this write, full memory does not refuse the others
redis.call('HSET', KEYS[1], 'cursor', ARGV[1])
return redis.call('PEXPIRE', KEYS[1], 604800000)
