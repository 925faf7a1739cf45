-- Writes job records, and finds the running jobs that were cancelled.
-- KEYS: the topic's cancel marks, then one record for each job.
-- ARGV: group, the ceiling of runs, the number of ready brokers, the time of this call in microseconds; then for each
-- job "RUN LIFETIME STATE ATTEMPT PROGRESS", and its result or error. The lifetime is in ms.
-- The state `starting` is stored as `running`. So is `replaying`, but only over a record of its run: a failover may
-- have undone the replay, and nothing would then end the run if its consumer died.
-- `quick` is `done`, so soon after the start that the key's lifetime still suffices.
-- Reply: {1 if the server had no memory for the records, else 0; then the position of each job that is cancelled}.
local t = redis.call('TIME')
local now = t[1] * 1000 + math.floor(t[2] / 1000)
local group, ceiling = ARGV[1], tonumber(ARGV[2])
local full, may_write, has_written = false, true, false
local are_new, has_marks = false, nil
if string.find(ARGV[5], ' starting ') or #KEYS > 2 and string.find(ARGV[5], ' done ') then
  local found = redis.call('EXISTS', unpack(KEYS))
  has_marks = found > 0 and redis.call('EXISTS', KEYS[1]) == 1
  are_new = found == (has_marks and 1 or 0)
end
local STORED_AS = { starting = 'running', replaying = 'running', quick = 'done' }
local reply, bytes, written = { 0 }, 0, {}
local facts, run_text, run, lifetime, state, figures, usual_head, times
-- A dead run starts again after an older release's replay. A start that was sent before the end has been delayed on a
-- lost connection.
local function reopens(old) return old.state == 'dead' and ARGV[4] / 1000 > old.written - 100 end
-- The first write shows whether the server is full. Returns the reply to HSET, or nil.
local function store(key, head, text, ttl)
  local result = write_record(key, group, run, head, text, times, ttl, ARGV[3])
  if not full and is_oom(result) then
    full, may_write = true, open_overdraft('jobs', 4194304)
    result = may_write and write_record(key, group, run, head, text, times, ttl, ARGV[3])
  end
  if type(result) ~= 'number' then return nil end
  if are_new and (run > 0 or state ~= 'starting') then written[key] = true end
  has_written, bytes = true, bytes + #key + #text + (run > 0 and 240 or 170)
  return result
end
-- The key's lifetime, as far as it matters, and its record.
local function stored(key)
  if are_new and not written[key] then return -2 end
  if state == 'quick' then
    local old = read_record(key, group, now)
    local is_own_start = old and old.run == run and old.state == 'running' and old.expires + 500 >= now + lifetime
    return is_own_start and math.huge or redis.call('PTTL', key), old
  end
  local ttl = redis.call('PTTL', key)
  -- The success of a job without a name counts whatever was recorded.
  return ttl, ttl ~= -2 and (run > 0 or state ~= 'done') and read_record(key, group, now)
end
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
  if is_running and has_marks == nil then has_marks = redis.call('EXISTS', KEYS[1]) == 1 end
  if has_marks and is_running and is_cancelled(KEYS[1], string.sub(key, -36), run_text, group, now) then
    reply[#reply + 1] = job
    if state == 'starting' then head = 'cancelled' .. figures end
  end
  if may_write and state == 'quick' and run == 0 then
    if store(key, head, text, math.huge) == 1 and redis.call('PTTL', key) < times.left then
      redis.call('PEXPIRE', key, times.ttl)
    end
  elseif may_write then
    local ttl, old = stored(key)
    local is_undone = state == 'replaying' and not (old and old.run == run)
    local counts_as = state == 'quick' and 'done' or state
    if state == 'starting' and old and not reopens(old) then counts_as = 'running' end
    if not is_undone and replaces(old, run, counts_as, ceiling) then
      store(key, head, text, ttl)
    end
  end
end
if not has_written then redis.call('PEXPIRE', NOTHING, 0) end -- fails if the server refuses writes
if full and bytes > 0 then charge_overdraft('jobs', bytes) end
reply[1] = may_write and 0 or 1
return reply
