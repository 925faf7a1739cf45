-- Writes job records, and finds the running jobs that were cancelled.
-- KEYS: the topic's cancel marks, then one record for each job.
-- ARGV: group, the ceiling of runs, the number of ready brokers, the time of this call in microseconds; then for each
-- job "RUN LIFETIME STATE ATTEMPT PROGRESS", and its result or error. The lifetime is in ms.
-- The state `starting` is stored as `running`. So is `replaying`, but only over a record of its run: a failover may
-- have undone the replay, and nothing would then end the run if its consumer died.
-- `quick` is `done` for run 0, so soon after the start that the key's lifetime still suffices.
-- Reply: {1 if the server had no memory for the records, else 0; then the position of each job that is cancelled}.
local t = redis.call('TIME')
local now = t[1] * 1000 + math.floor(t[2] / 1000)
local group, ceiling = ARGV[1], tonumber(ARGV[2])
local full = is_full()
local may_write = not full or open_overdraft('jobs', 4194304)
redis.call('PEXPIRE', NOTHING, 0) -- fails if the server refuses writes, whose errors are ignored below
local has_marks = redis.call('EXISTS', KEYS[1]) == 1
local are_new = string.find(ARGV[5], ' starting ') and redis.call('EXISTS', unpack(KEYS, 2)) == 0
local STORED_AS = { starting = 'running', replaying = 'running', quick = 'done' }
local reply, bytes, written = { may_write and 0 or 1 }, 0, {}
local facts, run_text, run, lifetime, state, figures, usual_head, times
-- A dead run starts again after an older release's replay. A start that was sent before the end has been delayed on a
-- lost connection.
local function reopens(old) return old.state == 'dead' and ARGV[4] / 1000 > old.written - 100 end
for job = 1, #KEYS - 1 do
  local key, text = KEYS[job + 1], ARGV[2 * job + 4]
  if facts ~= ARGV[2 * job + 3] then -- most jobs have those of the previous one
    local previous = lifetime
    facts = ARGV[2 * job + 3]
    run_text, lifetime, state, figures = string.match(facts, '^(%d+) (%d+) (%a+)(.*)')
    run, usual_head = tonumber(run_text), (STORED_AS[state] or state) .. figures
    if lifetime ~= previous then times = record_times(now, now + lifetime, now) end
  end
  local head, is_running = usual_head, (STORED_AS[state] or state) == 'running'
  if has_marks and is_running and is_cancelled(KEYS[1], string.sub(key, -36), run_text, group, now) then
    reply[#reply + 1] = job
    if state == 'starting' then head = 'cancelled' .. figures end
  end
  if may_write and state == 'quick' then
    if redis.pcall('HSET', key, group, head .. times.text .. text) == 1 and redis.call('PTTL', key) < times.left then
      redis.call('PEXPIRE', key, times.ttl)
    end
    bytes = bytes + #key + #text + 170
  elseif may_write then
    local ttl = are_new and not written[key] and -2 or redis.call('PTTL', key)
    -- The success of a job without a name counts whatever was recorded.
    local old = ttl ~= -2 and (run > 0 or state ~= 'done') and read_record(key, group, now)
    local is_undone = state == 'replaying' and not (old and old.run == run)
    local counts_as = state == 'starting' and old and not reopens(old) and 'running' or state
    if not is_undone and replaces(old, run, counts_as, ceiling) then
      write_record(key, group, run, head, text, times, ttl, ARGV[3])
      bytes = bytes + #key + #text + (run > 0 and 240 or 170)
      if run > 0 then written[key] = true end
    end
  end
end
if full and bytes > 0 then charge_overdraft('jobs', bytes) end
return reply
