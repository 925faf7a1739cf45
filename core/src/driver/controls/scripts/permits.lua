-- Records the permits that one worker holds, and grants it more while the total is below the limit.
-- KEYS: the limit's permits.
-- ARGV: worker, number of this call, permits held, further permits wanted, the limit, the lease in ms. For a tenant,
-- the name of the tenant queue that wants them follows.
-- Reply: {permits granted; 2 if the total exceeds the limit, 1 if a worker without permits was refused, else 0; the
-- ms after which a refused tenant queue should ask again}.
local t = redis.call('TIME')
local now = t[1] * 1000 + math.floor(t[2] / 1000)
local me, number, held = ARGV[1], tonumber(ARGV[2]), tonumber(ARGV[3])
local wanted, limit, lease = tonumber(ARGV[4]), tonumber(ARGV[5]), tonumber(ARGV[6])
redis.call('HDEL', KEYS[1], '') -- a full server accepts this write, and then the others
local fields, total, is_contended = redis.call('HGETALL', KEYS[1]), held, false
local queue, notes = ARGV[7], {}
for i = 1, #fields, 2 do
  local count, expiry, last = string.match(fields[i + 1], '^(%d+) (%d+) (%d+)$')
  if fields[i] == '@refused' then
    is_contended = math.abs(now - (tonumber(fields[i + 1]) or 0)) < 300
  elseif fields[i] == '@granted' or fields[i] == '@next' then
    notes[fields[i]] = fields[i + 1]
  elseif not count or tonumber(expiry) <= now then
    redis.call('HDEL', KEYS[1], fields[i])
  elseif fields[i] ~= me then
    total = total + count
    if expiry - now > lease then -- the clock was set back
      redis.call('HSET', KEYS[1], fields[i], string.format('%s %.0f %s', count, now + lease, last))
    end
  elseif tonumber(last) > number then -- delayed on a connection that has been replaced
    return { 0, 0, 0 }
  end
end
-- A queue waits for as long as the newest job has run. The end of a job usually resumes it sooner.
local wait = math.max(100, math.min(2000, now - (tonumber(notes['@granted']) or now)))
-- The queue of the job that ends asks first, and would keep the permit. So one is kept for a queue that has been
-- refused for ten waits, until it should have returned.
local next_queue, since, returns = string.match(notes['@next'] or '', '^(%S+) (%d+) (%d+)$')
if next_queue and (now > returns + 200 or now < returns - 2000) then next_queue, since = nil, nil end
local kept = next_queue and next_queue ~= queue and now - since >= 10 * wait and 1 or 0
local granted = math.max(0, math.min(wanted, limit - total - kept))
if queue and granted > 0 then
  redis.call('HSET', KEYS[1], '@granted', string.format('%.0f', now))
  if next_queue == queue then redis.call('HDEL', KEYS[1], '@next') end
elseif queue and (next_queue or queue) == queue then
  redis.call('HSET', KEYS[1], '@next', string.format('%s %.0f %.0f', queue, since or now, now + wait))
elseif total == 0 and notes['@granted'] and not next_queue then
  redis.call('HDEL', KEYS[1], '@granted', '@next')
end
if held + granted > 0 then
  redis.call('HSET', KEYS[1], me, string.format('%.0f %.0f %.0f', held + granted, now + lease, number))
else
  redis.call('HDEL', KEYS[1], me)
  if wanted > 0 then redis.call('HSET', KEYS[1], '@refused', string.format('%.0f', now)) end
end
redis.call('PEXPIRE', KEYS[1], lease)
return { granted, total > limit and 2 or is_contended and 1 or 0, wait }
