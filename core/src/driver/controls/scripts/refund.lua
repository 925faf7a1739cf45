-- Takes back unused tokens of a rate limit, unless a later token has been granted.
-- KEYS: the limit's tokens.
-- ARGV: the time of the next token after the grant, the interval between tokens in microseconds, the unused tokens.
-- Reply: 1, or 0 if it is too late.
if redis.call('HGET', KEYS[1], 'next') ~= ARGV[1] then return 0 end
redis.call('HDEL', KEYS[1], '') -- a full server accepts this write, and then the other
redis.call('HSET', KEYS[1], 'next', string.format('%.2f', ARGV[1] - ARGV[2] * ARGV[3]))
return 1
