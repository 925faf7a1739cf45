-- Records the permits that one consumer holds, and grants it more while the total is below the limit.
-- KEYS: the limit's permits.
-- ARGV: consumer, number of this call, permits held, further permits wanted, the limit, the lease in ms.
-- Reply: {permits granted; 2 if the total exceeds the limit, 1 if a consumer without permits was refused, else 0}.
local t = redis.call('TIME')
local now = t[1] * 1000 + math.floor(t[2] / 1000)
local me, number, held = ARGV[1], tonumber(ARGV[2]), tonumber(ARGV[3])
local wanted, limit, lease = tonumber(ARGV[4]), tonumber(ARGV[5]), tonumber(ARGV[6])
redis.call('HDEL', KEYS[1], '') -- a full server accepts this write, and then the others
local fields, total, is_contended = redis.call('HGETALL', KEYS[1]), held, false
for i = 1, #fields, 2 do
  local count, expiry, last = string.match(fields[i + 1], '^(%d+) (%d+) (%d+)$')
  if fields[i] == '@refused' then
    is_contended = math.abs(now - (tonumber(fields[i + 1]) or 0)) < 300
  elseif not count or tonumber(expiry) <= now then
    redis.call('HDEL', KEYS[1], fields[i])
  elseif fields[i] ~= me then
    total = total + count
    if expiry - now > lease then -- the clock was set back
      redis.call('HSET', KEYS[1], fields[i], string.format('%s %.0f %s', count, now + lease, last))
    end
  elseif tonumber(last) > number then -- delayed on a connection that has been replaced
    return { 0, 0 }
  end
end
local granted = math.max(0, math.min(wanted, limit - total))
if held + granted > 0 then
  redis.call('HSET', KEYS[1], me, string.format('%.0f %.0f %.0f', held + granted, now + lease, number))
else
  redis.call('HDEL', KEYS[1], me)
  if wanted > 0 then redis.call('HSET', KEYS[1], '@refused', string.format('%.0f', now)) end
end
redis.call('PEXPIRE', KEYS[1], lease)
return { granted, total > limit and 2 or is_contended and 1 or 0 }
