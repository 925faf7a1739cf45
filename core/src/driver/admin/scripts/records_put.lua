-- Stores job records that a drain has read on another broker. Needs lib/run.lua and lib/record.lua.
-- KEYS: one key for each field. ARGV: how far this clock is ahead of the source's in ms, then each field and value.
-- Reply: 1.
local t = redis.call('TIME')
local now = t[1] * 1000 + math.floor(t[2] / 1000)
-- Writes nothing, but fails if the server is full or refuses writes, which write_record would ignore.
if KEYS[1] then redis.call('SET', KEYS[1] .. ':', '', 'XX') end
local values = {}
for i, key in ipairs(KEYS) do values[key .. ' ' .. ARGV[2 * i]] = ARGV[2 * i + 1] end
local function rank(record) return record.state == 'done' and 2 or FINAL[record.state] and 1 or 0 end
-- The order in which lookups take the records of two brokers.
local function is_newer(new, old, key)
  local lacks_run = math.min(new.run, old.run) == 0 and is_reusable(string.sub(key, -36))
  if new.run ~= old.run and not lacks_run then return new.run > old.run end
  if new.run == old.run and rank(new) ~= rank(old) then return rank(new) > rank(old) end
  return new.written > old.written
end
for i, key in ipairs(KEYS) do
  local group, value = ARGV[2 * i], ARGV[2 * i + 1]
  local new, old = parse_record(value, values[key .. ' ' .. group .. ':run']), read_record(key, group, now)
  if new then new.written, new.expires = new.written + ARGV[1], new.expires + ARGV[1] end
  if new and new.state ~= 'run' and new.expires > now and (not old or is_newer(new, old, key)) then
    local head, text = new.state .. ' ' .. new.figures, string.sub(value, new.text_at)
    local times = record_times(new.written, new.expires, now)
    write_record(key, group, new.run, head, text, times, redis.call('PTTL', key), new.brokers)
  end
end
return 1
