-- Moves entries to the end of their stream, unless every group has read them.
-- KEYS: a stream. ARGV: an id after which the entries with the same keys follow them, or '', then the ids.
-- Reply: the ids of the copies.
local stream, now = KEYS[1], now_ms()

local read_by_all = nil
for _, group in ipairs(redis.call('XINFO', 'GROUPS', stream)) do
  for k = 1, #group, 2 do
    local position = group[k] == 'last-delivered-id' and padded(group[k + 1])
    if position and (not read_by_all or position < read_by_all) then read_by_all = position end
  end
end

local copies, keys = {}, {}
local function requeue(entry, is_chosen)
  if not entry or (read_by_all and padded(entry[1]) <= read_by_all) then return end
  local fields, at = entry[2], {}
  for k = 1, #fields, 2 do at[fields[k]] = at[fields[k]] or k + 1 end
  if not (at.payload and at.key and (is_chosen or keys[fields[at.key]])) then return end
  keys[fields[at.key]] = true
  -- The copy gets a new id, so the age and the expiry must not depend on it.
  if not at.origin then
    local ms = stored_ms(stream, entry, now) or now
    local after_ms = at.expires and string.match(fields[at.expires], '^%+(%d+)$')
    if after_ms then fields[at.expires] = string.format('%.0f', ms + after_ms) end
    fields[#fields + 1] = 'origin'
    fields[#fields + 1] = string.format('%.0f', ms) .. string.match(entry[1], '%-%d+$')
  end
  redis.call('XDEL', stream, '0-0') -- a full server accepts this write, and then the others: the stream does not grow
  copies[#copies + 1] = redis.call('XADD', stream, '*', unpack(fold(fields)))
  redis.call('XDEL', stream, entry[1])
end

local latest = ARGV[1] ~= '' and redis.call('XRANGE', stream, '(' .. ARGV[1], '+', 'COUNT', 10000) or {}
for i = 2, #ARGV do requeue(redis.call('XRANGE', stream, ARGV[i], ARGV[i])[1], true) end
for _, entry in ipairs(latest) do requeue(entry, false) end
return copies
