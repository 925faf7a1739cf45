-- Records the permits that one worker holds, and grants it more while the total is below the limit.
-- KEYS: the permits of a limit, or those of some tenants.
-- ARGV: for each key: worker, number of this call, permits held, further permits wanted, the limit, the lease in ms,
-- and the name of the tenant queue that wants them or ''.
-- Reply: for each key: permits granted; 2 if the total exceeds the limit, 1 if a worker without permits was refused,
-- else 0; the ms after which a refused tenant queue should ask again.
local now

local function is_only_holder(fields, me, number)
  for i = 1, #fields, 2 do
    local last = fields[i] == me and tonumber(string.match(fields[i + 1], '%d+$') or '')
    if fields[i] ~= '@granted' and not (last and last <= number) then return false end
  end
  return true
end

local function update(key, me, number, held, wanted, limit, lease, queue)
  local fields, total, is_contended = redis.call('HGETALL', key), held, false
  if held + wanted == 0 and is_only_holder(fields, me, number) then
    redis.call('HDEL', key, me, '@granted')
    return 0, 0, 100
  end
  if not now then
    local t = redis.call('TIME')
    now = t[1] * 1000 + math.floor(t[2] / 1000)
  end
  local notes, deleted, written = {}, {}, {}
  local function delete(field) deleted[#deleted + 1] = field end
  local function set(field, value) written[#written + 1], written[#written + 2] = field, value end
  for i = 1, #fields, 2 do
    local count, expiry, last = string.match(fields[i + 1], '^(%d+) (%d+) (%d+)$')
    if fields[i] == '@refused' then
      is_contended = math.abs(now - (tonumber(fields[i + 1]) or 0)) < 300
    elseif fields[i] == '@granted' or fields[i] == '@next' then
      notes[fields[i]] = fields[i + 1]
    elseif not count or tonumber(expiry) <= now then
      if #deleted < 1000 then delete(fields[i]) end
    elseif fields[i] ~= me then
      total = total + count
      if expiry - now > lease and #written < 2000 then -- the clock was set back
        set(fields[i], string.format('%s %.0f %s', count, now + lease, last))
      end
    elseif tonumber(last) > number then -- delayed on a connection that has been replaced
      return 0, 0, 0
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
    set('@granted', string.format('%.0f', now))
    if next_queue == queue then delete('@next') end
  elseif queue and (next_queue or queue) == queue then
    set('@next', string.format('%s %.0f %.0f', queue, since or now, now + wait))
  elseif total == 0 and notes['@granted'] and not next_queue then
    delete('@granted')
    delete('@next')
  end
  if held + granted > 0 then
    set(me, string.format('%.0f %.0f %.0f', held + granted, now + lease, number))
  else
    delete(me)
    if wanted > 0 then set('@refused', string.format('%.0f', now)) end
  end
  if deleted[1] then redis.call('HDEL', key, unpack(deleted)) end
  if written[1] then
    set_even_if_full(key, unpack(written))
    redis.call('PEXPIRE', key, lease)
  end
  return granted, total > limit and 2 or is_contended and 1 or 0, wait
end

local reply = {}
for k, key in ipairs(KEYS) do
  local me, number, held, wanted, limit, lease, queue = unpack(ARGV, 7 * k - 6, 7 * k)
  reply[3 * k - 2], reply[3 * k - 1], reply[3 * k] =
    update(key, me, number + 0, held + 0, wanted + 0, limit + 0, lease + 0, queue ~= '' and queue or nil)
end
return reply
