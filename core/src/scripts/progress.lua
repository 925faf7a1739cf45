-- Tells how far an ordered group has come on this store. Needs lib/namespace.lua and lib/clock.lua.
-- KEYS: the topic's partition 0, the group's lease state.
-- ARGV: the group, then the partitions. Without any, it covers all of them, or none unless the group may be ordered.
-- Reply: for each partition {its number, the id of its oldest unhandled entry or '', that entry's age, 1 if a drain
-- has moved messages here since, the age of the last delivered entry or -1}. Ages are in milliseconds.
local group, base, now = ARGV[1], string.sub(KEYS[1], 1, -2), now_ms()
local moved = tonumber(redis.call('GET', namespace() .. 'streaming:mq:moved') or 0) or 0
local partitions = { unpack(ARGV, 2) }
if #partitions == 0 then
  local lease = redis.call('HMGET', KEYS[2], 'parts', 'unordered')
  for p = 1, lease[2] and 0 or math.min(tonumber(lease[1] or 0) or 0, 1000) do partitions[p] = p - 1 end
end

-- The id and time of the stream's first unhandled entry, and the group's position.
local function first_unhandled(stream)
  if redis.call('TYPE', stream).ok ~= 'stream' then return end
  local position
  for _, words in ipairs(redis.call('XINFO', 'GROUPS', stream)) do
    local of = {}
    for k = 1, #words, 2 do of[words[k]] = words[k + 1] end
    if of.name == group then position = of['last-delivered-id'] end
  end
  local pending = position and redis.call('XPENDING', stream, group, '-', '+', 1)[1]
  local entry = redis.call('XRANGE', stream, pending and pending[1] or '(' .. (position or '0-0'), '+', 'COUNT', 1)[1]
  if pending and not (entry and entry[1] == pending[1]) then entry = { pending[1], {} } end -- it was trimmed
  return entry and entry[1], entry and (added_ms(stream, entry, now) or 0), position
end

local out = {}
for i, p in ipairs(partitions) do
  local id, ms, position = first_unhandled(base .. p)
  local retry, retry_ms = first_unhandled(base .. p .. ':retry:' .. group)
  if retry and not (id and ms < retry_ms) then id, ms = retry, retry_ms end
  local delivered = believed(id_ms(position), now)
  out[i] = { tonumber(p), id or '', id and math.max(now - ms, 0) or 0, id and ms <= moved and 1 or 0,
    delivered and math.max(now - delivered, 0) or -1 }
end
return out
