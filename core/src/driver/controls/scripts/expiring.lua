-- Adds members to a sorted set whose scores are expiry times, and removes some that have expired.
-- KEYS: the set.
-- ARGV: for each member, its name and its lifetime in ms. A lifetime of 0 removes the member.
-- Reply: 1.
local t = redis.call('TIME')
local now = t[1] * 1000 + math.floor(t[2] / 1000)
local expired = redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', string.format('%.0f', now), 'LIMIT', 0, 100)
redis.call('ZREM', KEYS[1], '', unpack(expired)) -- a full server accepts this write, and then the others
local longest = 0
for i = 1, #ARGV, 2 do
  if ARGV[i + 1] == '0' then
    redis.call('ZREM', KEYS[1], ARGV[i])
  else
    redis.call('ZADD', KEYS[1], string.format('%.0f', now + ARGV[i + 1]), ARGV[i])
    longest = math.max(longest, tonumber(ARGV[i + 1]))
  end
end
if longest > math.max(0, redis.call('PTTL', KEYS[1])) then
  redis.call('PEXPIRE', KEYS[1], string.format('%.0f', longest))
end
return 1
