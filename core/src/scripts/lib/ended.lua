-- Records the end of a run that no consumer will see, as the field `ID` or `ID:GROUP`. Needs lib/run.lua.
-- The caller does not know whether a group tracks its jobs, so the hash `ended` is bounded.
local function record_ending(ended, field, run, state)
  local t, day = redis.call('TIME'), 86400000
  local now, size = t[1] * 1000 + math.floor(t[2] / 1000), redis.pcall('HLEN', ended)
  if type(size) ~= 'number' then return end
  if size >= 10000 then
    local all, times, sorted = redis.call('HGETALL', ended), {}, {}
    for i = 1, size do
      times[i] = tonumber(string.match(all[2 * i], '(%d+) %d+\n') or 0)
      sorted[i] = times[i]
    end
    table.sort(sorted)
    for i = 1, size do
      if times[i] <= sorted[size - 5000] then redis.call('HDEL', ended, all[2 * i - 1]) end
    end
  end
  run = run or t[1] * 1000000 + t[2]
  redis.call('HSET', ended, field, string.format('%s 0 %.0f %.0f %.0f\n', state, run, now, now + day))
  redis.call('PEXPIRE', ended, day)
end
-- Records the end of a scheduled message, whose body must still exist.
local function end_scheduled(ended, bodies, id, state)
  local run = not is_reusable(id) and 0 or select(2, job_of(unpacked(redis.call('HGET', bodies, id))))
  record_ending(ended, id, run, state)
end
