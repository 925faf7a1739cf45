-- Stores job records that a drain has read on another broker. A finished job wins, and then the later write.
-- KEYS: one key for each record. ARGV: how far this clock is ahead of the source's in ms, then each group and record.
-- Reply: 1.
local t = redis.call('TIME')
local now = t[1] * 1000 + math.floor(t[2] / 1000)
local function parse(record)
  local head, state, written, expires, text = string.match(record or '', '^((%a+) %d+ %S+) (%d+) (%d+)\n()')
  return head and { head = head, is_done = state == 'done', written = written + 0, expires = expires + 0, text = text }
end
for i, key in ipairs(KEYS) do
  local group, record = ARGV[2 * i], ARGV[2 * i + 1]
  local new, old = parse(record), parse(redis.call('HGET', key, group))
  if new then new.written, new.expires = new.written + ARGV[1], new.expires + ARGV[1] end
  local is_superseded = new and old and old.expires > now
    and (old.is_done and not new.is_done or old.is_done == new.is_done and old.written >= new.written)
  if new and new.expires > now and not is_superseded then
    local times = string.format(' %.0f %.0f\n', new.written, new.expires)
    redis.call('HSET', key, group, new.head .. times .. string.sub(record, new.text))
    if redis.call('PTTL', key) < new.expires - now then
      redis.call('PEXPIRE', key, string.format('%.0f', new.expires - now))
    end
  end
end
return 1
