-- KEYS: the group's turn record and wake-up list, the topic's registry and metadata, the drain mark,
-- and the retry streams.
-- ARGV: the group; the milliseconds of a turn, of a watcher's term, and that the keys live; 1 to raise the alarm;
-- 1 to create the missing retry streams.
-- Returns {the time, the record without its release marks, 1 if the caller has taken the turn}, or nil during a drain.
if redis.call('EXISTS', KEYS[5]) == 1 then return false end
local t = redis.call('TIME')
local now = t[1] * 1000 + math.floor(t[2] / 1000)
local record, marks = split_turn_record(redis.call('GET', KEYS[1]) or '', now)
local began, number, alarm = string.match(record, '^(%d+) (%d+) (%d+) ')
local is_over = not began or began + ARGV[2] <= now or tonumber(began) > now    -- the clock may have been set back
if is_over then
  began, number = now, (number or 0) + 1
  -- A full server refuses this first write. The new watcher makes all older wake-ups redundant.
  local wake_up = string.format('watch %.0f', now + ARGV[3])
  if redis.call('LPUSH', KEYS[2], wake_up) > 1 then
    redis.call('PEXPIRE', KEYS[2], 0)
    redis.call('LPUSH', KEYS[2], wake_up)
  end
  redis.call('PEXPIRE', KEYS[2], ARGV[4])
end
for i = 6, ARGV[6] == '1' and #KEYS or 0 do
  if redis.call('EXISTS', KEYS[i]) == 0 then redis.call('XGROUP', 'CREATE', KEYS[i], ARGV[1], '0', 'MKSTREAM') end
end
if is_over or ARGV[5] == '1' or ARGV[6] == '1' then
  local count = redis.call('HMGET', KEYS[4], 'partitions', 'version', 'partitionCount')
  record = string.format('%.0f %.0f %.0f %s,%s,%s,%.0f %s', began, number, ARGV[5] == '1' and now or alarm or 0,
    count[1] or '', count[2] or '', count[3] or '', redis.call('EXISTS', unpack(KEYS, 6)),
    redis.call('HGET', KEYS[3], ARGV[1]) or '')
  redis.call('SET', KEYS[1], record .. marks, 'PX', ARGV[4])
end
return { now, record, is_over and 1 or 0 }
