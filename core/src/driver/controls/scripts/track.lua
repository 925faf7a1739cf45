-- Writes job records, and finds the running jobs that were cancelled. Needs lib/namespace.lua and lib/memory.lua.
-- KEYS: the topic's cancel marks, then one record for each job.
-- ARGV: group, lifetime of a record in ms, then for each job its id, its state, "ATTEMPT PROGRESS", and its
-- result or error.
-- Reply: {1 if the server had no memory for the records, else 0; then the position of each job that has a mark}.
local t = redis.call('TIME')
local now = t[1] * 1000 + math.floor(t[2] / 1000)
local group, lifetime = ARGV[1], tonumber(ARGV[2])
local times = string.format(' %.0f %.0f\n', now, now + lifetime)
local full = is_full()
local may_write = not full or open_overdraft('jobs', 4194304)
local has_marks = redis.call('EXISTS', KEYS[1]) == 1
local function is_marked(member) return (tonumber(redis.call('ZSCORE', KEYS[1], member)) or 0) > now end
local reply, bytes = { may_write and 0 or 1 }, 0
for job = 1, #KEYS - 1 do
  local key, id, state = KEYS[job + 1], ARGV[4 * job - 1], ARGV[4 * job]
  if has_marks and state == 'running' and (is_marked(id) or is_marked(id .. ':' .. group)) then
    reply[#reply + 1] = job
  end
  local ttl = may_write and redis.call('PTTL', key)
  local old = ttl and ttl ~= -2 and state ~= 'done' and redis.pcall('HGET', key, group)
  local done_until = type(old) == 'string' and string.match(old, '^done %d+ %S+ %d+ (%d+)')
  if may_write and not (done_until and tonumber(done_until) > now) then
    local record = state .. ' ' .. ARGV[4 * job + 1] .. times .. ARGV[4 * job + 2]
    -- A key of another type must not hold up the other jobs.
    if type(redis.pcall('HSET', key, group, record)) == 'number' and ttl < lifetime then
      redis.call('PEXPIRE', key, ARGV[2])
    end
    bytes = bytes + #key + #record + 128
  end
end
if full and bytes > 0 then charge_overdraft('jobs', bytes) end
return reply
