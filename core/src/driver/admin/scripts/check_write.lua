-- KEYS: a key that does not exist. Reply: the error with which the server refuses a write that has no effect, or ''.
local reply = redis.pcall('SET', KEYS[1], '', 'XX')
return type(reply) == 'table' and reply.err or ''
