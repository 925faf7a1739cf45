-- A group's record of a job's latest run. topic/record.rs has the same rules. Needs lib/run.lua.
-- The run is in a second field, which also has the form of a record, so that older releases ignore and move it.
-- Within a run, a higher rank counts. Other states have rank 0.
local RANK = { done = 2, dead = 1, cancelled = 1, expired = 1, replaced = 1 }
local function parse_record(value, run_value)
  local state, figures, written, expires, at = string.match(value or '', '^(%a+) (%d+ %S+) (%d+) (%d+)\n()')
  if not state then return nil end
  -- An older release overwrites only the first field.
  local brokers, run, run_written = string.match(run_value or '', '^run (%d+) (%d+) (%d+)')
  return { state = state, figures = figures, written = written + 0, expires = expires + 0, text_at = at,
    run = run_written == written and run + 0 or 0, brokers = brokers }
end
local function read_record(key, group, now)
  local values = redis.pcall('HMGET', key, group, group .. ':run')
  local record = parse_record(values[1], values[2])
  return record and record.expires > now and record or nil
end
-- Whether the record `new` counts instead of `old`. Runs above `ceiling` are from a clock that has been set back.
local function outranks(new, old, ceiling, has_name)
  if new.run == old.run then
    local lead = (RANK[new.state] or 0) - (RANK[old.state] or 0)
    return lead > 0 or lead == 0 and new.written > old.written
  end
  -- An older release's record states no run, so only its time compares with the others.
  if new.run == 0 then return new.written > old.written and (has_name or new.state == 'done') end
  if old.run == 0 then return not outranks(old, new, ceiling, has_name) end
  if (new.run > ceiling) ~= (old.run > ceiling) then return old.run > ceiling end
  return new.run > old.run
end
-- Whether a state of `run` that is written now replaces the record `old`.
local function replaces(old, run, state, ceiling)
  if not old then return true end
  -- Only a new delivery reopens a run. Other writes may come from a consumer that has lost the message.
  if run == old.run and state == 'starting' then return old.state ~= 'done' end
  if run == 0 and old.run > 0 then return old.state == 'dead' end -- an older release's replay
  return outranks({ run = run, state = state, written = old.written + 1 }, old, ceiling)
end
-- A key outlives its record by a second, so that the end of a quick job need not extend it.
local function record_times(written, expires, now)
  local left = expires - now
  return { text = string.format(' %.0f %.0f\n', written, expires), left = left, ttl = whole(left + 1000) }
end
-- `head` is "STATE ATTEMPT PROGRESS", and `ttl` is the key's. `brokers` is how many the consumer reaches.
-- Returns the reply to HSET. A key of another type is left alone.
local function write_record(key, group, run, head, text, times, ttl, brokers)
  local value = head .. times.text .. text
  local run_value = run > 0 and 'run ' .. (brokers or 0) .. ' ' .. whole(run) .. times.text
  local reply = run_value and redis.pcall('HSET', key, group, value, group .. ':run', run_value)
    or redis.pcall('HSET', key, group, value)
  if type(reply) == 'number' and ttl < times.left + 500 then redis.call('PEXPIRE', key, times.ttl) end
  return reply
end
