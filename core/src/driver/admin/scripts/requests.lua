-- KEYS: a list of requests. Reply: its length, and the `date` of its first request or nil.
local date = string.match(redis.call('LINDEX', KEYS[1], 0) or '', '"date"%s*:%s*(%d+)')
return { redis.call('LLEN', KEYS[1]), date or false }
