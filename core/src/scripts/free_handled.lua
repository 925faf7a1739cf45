-- Deletes the handled entries that trimming cannot reach, because an older entry waits in a tenant queue.
-- KEYS: the ids that were taken while other tenants waited, scored by their time in ms; their stream; for a partition,
-- the group registry and the meta key.
-- ARGV: the least time to keep a handled entry, in ms.
-- Reply: 1 if more can be deleted now, else 0.
local taken, stream, PAGE = KEYS[1], KEYS[2], 1000
local full = is_full()
if redis.call('PEXPIRE', taken, '86400000') == 0 then return 0 end
local retention = KEYS[4] and redis.call('HGET', KEYS[4], 'retention')
local is_kept = retention and not string.find(retention, '^%d+ 1 ')
  or not retention and not string.find(stream, 'stream:topic:', 1, true) -- an adopted stream
local first = redis.call('XRANGE', stream, '-', '+', 'COUNT', '1')[1]
if is_kept or not first then return 0 * redis.call('PEXPIRE', taken, '0') end

local groups, has_group, read_by_all = {}, {}, nil
for _, words in ipairs(redis.call('XINFO', 'GROUPS', stream)) do
  local group = {}
  for k = 1, #words, 2 do group[words[k]] = words[k + 1] end
  local position = padded(group['last-delivered-id'])
  has_group[group.name], groups[#groups + 1] = true, group.pending > 0 and group.name or nil
  if not read_by_all or position < read_by_all then read_by_all = position end
end
local registry = KEYS[3] and redis.call('HGETALL', KEYS[3]) or {}
for i = 1, #registry, 2 do
  if not has_group[registry[i]] and not string.find(registry[i + 1], ' gone ') then return 0 end
end
if not read_by_all then return 0 end

local time, used, max = redis.call('TIME'), memory_use()
local young = (full or max > 0 and used > 0.9 * max) and 0 or ARGV[1]
local newest = math.min(time[1] * 1000 + time[2] / 1000 - young, tonumber(string.sub(read_by_all, 1, 20)))
local oldest, finished, handled, passed = padded(first[1]), {}, {}, 0
repeat
  local ids = redis.call('ZRANGEBYSCORE', taken, '-inf', string.format('%.0f', newest), 'LIMIT', passed, PAGE)
  for _, id in ipairs(ids) do
    local position, owner = padded(id), nil
    for i = 1, position >= oldest and #groups or 0 do
      owner = owner or (redis.call('XPENDING', stream, groups[i], id, id, '1')[1] or {})[2]
    end
    -- A waiting entry is listed again when it is taken. Without its last read entry, a group would lose its lag.
    if owner == '@waiting' or not owner and position < read_by_all then
      finished[#finished + 1] = id
      if not owner and position >= oldest then handled[#handled + 1] = id end
    end
  end
  passed = passed + #ids
until #ids < PAGE or #finished >= PAGE / 2 or passed >= 10 * PAGE
if #handled > 0 then xdel(stream, handled) end
if #finished > 0 then redis.call('ZREM', taken, unpack(finished)) end
return #finished >= PAGE / 2 and 1 or 0
