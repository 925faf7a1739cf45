-- Lists the name of a worker's view of the fleet, and 'unknown' while workers that list none use a limit.
-- KEYS: the views, the registrations of the job controls.
-- ARGV: the name, its lifetime in ms.
-- Reply: the names that have not expired.
local t = redis.call('TIME')
local ms = t[1] * 1000 + math.floor(t[2] / 1000)
local now, expiry = string.format('%.0f', ms), string.format('%.0f', ms + ARGV[2])
if math.abs(expiry - (redis.call('ZSCORE', KEYS[1], ARGV[1]) or 0)) >= 1000 then
  local expired = redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', now, 'LIMIT', 0, 100)
  redis.call('ZREM', KEYS[1], '', unpack(expired)) -- a full server accepts this write, and then the others
  redis.call('ZADD', KEYS[1], expiry, ARGV[1])
  redis.call('PEXPIRE', KEYS[1], ARGV[2])
  local members, is_member = redis.call('ZRANGEBYSCORE', KEYS[2], now, '+inf'), {}
  for _, member in ipairs(members) do is_member[member] = true end
  for _, member in ipairs(members) do
    local consumer = string.match(member, '^(%S+ %S+ %S+) limit ')
    if consumer and not is_member[consumer .. ' view'] then
      redis.call('ZADD', KEYS[1], expiry, 'unknown')
      break
    end
  end
end
return redis.call('ZRANGEBYSCORE', KEYS[1], now, '+inf', 'LIMIT', 0, 1000)
