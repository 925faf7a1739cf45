-- Writes job records, and finds the running jobs that were cancelled.
-- Needs lib/namespace.lua, lib/memory.lua, lib/run.lua, lib/record.lua and lib/marks.lua.
-- KEYS: the topic's cancel marks, then one record for each job.
-- ARGV: group, the ceiling of runs, the number of ready brokers; then for each job its run, its state,
-- "ATTEMPT PROGRESS", the record's lifetime in ms, and its result or error.
-- The state `starting` is stored as `running`.
-- Reply: {1 if the server had no memory for the records, else 0; then the position of each job that is cancelled}.
local t = redis.call('TIME')
local now = t[1] * 1000 + math.floor(t[2] / 1000)
local group, ceiling = ARGV[1], tonumber(ARGV[2])
local full = is_full()
local may_write = not full or open_overdraft('jobs', 4194304)
local has_marks = redis.call('EXISTS', KEYS[1]) == 1
local reply, bytes = { may_write and 0 or 1 }, 0
for job = 1, #KEYS - 1 do
  local key, run_text, state, figures, lifetime, text = KEYS[job + 1], unpack(ARGV, 5 * job - 1, 5 * job + 3)
  local run, stored = tonumber(run_text), state == 'starting' and 'running' or state
  if has_marks and stored == 'running' and is_cancelled(KEYS[1], string.sub(key, -36), run_text, group, now) then
    reply[#reply + 1] = job
    if state == 'starting' then stored = 'cancelled' end
  end
  local ttl = may_write and redis.call('PTTL', key)
  -- The success of a job without a name counts whatever was recorded.
  local old = ttl and ttl ~= -2 and (run > 0 or state ~= 'done') and read_record(key, group, now)
  if may_write and replaces(old, run, state, ceiling) then
    write_record(key, group, run, stored .. ' ' .. figures, text, now, now + lifetime, now, ttl, ARGV[3])
    bytes = bytes + #key + #text + (run > 0 and 240 or 170)
  end
end
if full and bytes > 0 then charge_overdraft('jobs', bytes) end
return reply
