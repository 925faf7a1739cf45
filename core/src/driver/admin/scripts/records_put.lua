-- Stores job records that a drain has read on another broker.
-- KEYS: one key for each field: a job's records, or a topic's endings.
-- ARGV: how far this clock is ahead of the source's in ms; then each field and value; then the ceiling of runs.
-- Reply: 1.
local offset, ceiling = tonumber(ARGV[1]), tonumber(ARGV[#ARGV])
local t = redis.call('TIME')
local now = t[1] * 1000 + math.floor(t[2] / 1000)
-- Writes nothing, but fails if the server is full or refuses writes, which write_record would ignore.
if KEYS[1] then redis.call('SET', KEYS[1] .. ':', '', 'XX') end
local values = {}
for i, key in ipairs(KEYS) do values[key .. ' ' .. ARGV[2 * i]] = ARGV[2 * i + 1] end
-- An ending has its run in place of the progress, and its id in its field.
local function as_ending(record)
  local run = tonumber(string.match(record.figures, ' (%d+)$') or 0)
  return { state = record.state, written = record.written, run = run }
end
local function is_newer(new, old, key, field)
  if string.find(key, ':ended$') then return outranks(as_ending(new), as_ending(old), ceiling, is_reusable(field)) end
  return outranks(new, old, ceiling, is_reusable(string.sub(key, -36)))
end
for i, key in ipairs(KEYS) do
  local group, value = ARGV[2 * i], ARGV[2 * i + 1]
  local new, old = parse_record(value, values[key .. ' ' .. group .. ':run']), read_record(key, group, now)
  if new then new.written, new.expires = new.written + offset, new.expires + offset end
  if new and new.state ~= 'run' and new.expires > now and (not old or is_newer(new, old, key, group)) then
    local head, text = new.state .. ' ' .. new.figures, string.sub(value, new.text_at)
    local times = record_times(new.written, new.expires, now)
    write_record(key, group, new.run, head, text, times, redis.call('PTTL', key), new.brokers)
  end
end
return 1
