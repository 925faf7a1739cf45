-- Tenant queues: an index of the entries that are pending under `@waiting`. It may list entries that no longer are, and
-- is rebuilt if it is lost. A shared group has one index per broker, named `all`, and an exclusive group one for each
-- partition. Streams have numbers: 2i is partition i, and 2i + 1 its retry stream.
-- Needs lib/namespace.lua and lib/json.lua.
-- KEYS: the start of the names of the group's tenant keys, partition 0. ARGV: topic, group.
--
-- An index `q` has the time `now` in microseconds, and a `rule`: 'o' if keys keep their order across tenants or else
-- '-', and then NUL and the name of each tenant field. Its keys are `base`, which is `KEYS[1]:NAME:`, and:
--   queues  sorted set: runs of up to 32 ids of one tenant and stream; see queue_member()
--   turns   sorted set: tenant -> its last turn, or the end of its wait
--   sizes   sorted set: tenant -> the number of its ids
--   order   sorted set: like `queues`, but by message key and with single ids; only under a rule with 'o'
--   state   hash: `rule`, `limits`, `streams`, when it was `checked`, the `cursor` of a rebuild, the `sorter` of a
--           burst as `TIME CONSUMER`, and `throttled:TENANT` -> the end of its last wait
local WAITING = '@waiting'
local GROUP = ARGV[2]

local function decimal(number) return string.format('%.0f', number) end

local stream_keys = { [0] = KEYS[2] }
local function stream_key(stream)
  if not stream_keys[stream] then
    stream_keys.start = stream_keys.start or namespace() .. 'stream:topic:' .. ARGV[1] .. ':p:'
    local retries = stream % 2 == 1 and ':retry:' .. GROUP or ''
    stream_keys[stream] = stream_keys.start .. string.format('%d', math.floor(stream / 2)) .. retries
  end
  return stream_keys[stream]
end

local function entry_at(stream, id) return redis.call('XRANGE', stream_key(stream), id, id)[1] end

-- The delivery count of an entry, if it is pending under `owner`.
local function deliveries_under(owner, stream, id)
  local pending = redis.pcall('XPENDING', stream_key(stream), GROUP, id, id, '1')[1]
  return pending and pending[2] == owner and pending[4]
end

-- A short name without NUL.
local function queue_name(text)
  if #text <= 80 and not string.find(text, '%z') then return text end
  return string.gsub(string.sub(text, 1, 40), '%z', '?') .. '~' .. redis.sha1hex(text)
end

local function field_of(fields, name)
  for k = 1, #fields, 2 do
    if fields[k] == name then return fields[k + 1] end
  end
end

-- The header `h:NAME` as other programs write it: in the JSON field `headers`, or as a field of a foreign entry.
local function foreign_header(fields, field)
  local name, json = string.match(field or '', '^h:(.*)'), field_of(fields, 'headers')
  local value = name and json and json_member(json, name)
  if value then return value end
  return (string.find(ARGV[1], '^@') or not field_of(fields, 'payload')) and field_of(fields, name) or ''
end

-- The tenant of an entry, before queue_name().
local function tenant_of(q, fields)
  if not q.names then
    q.names = {}
    for name in string.gmatch(q.rule, '%z(%Z*)') do q.names[#q.names + 1] = name end
  end
  local names = q.names
  local tenant = field_of(fields, names[1]) or foreign_header(fields, names[1])
  for i = 2, #names do tenant = tenant .. ' / ' .. (field_of(fields, names[i]) or foreign_header(fields, names[i])) end
  return tenant
end

-- A member of `queues` or `order`, for ids that each follow a space. The members of a name sort by their first id.
-- Retries come first, because a drain can move older messages to a retry stream.
local function queue_member(name, stream, ids)
  local ms, seq = string.match(ids, '^ (%d+)%-(%d+)')
  return name .. '\0' .. string.format('%d%c%s%c%s:%d', 1 - stream % 2, 64 + #ms, ms, 64 + #seq, seq, stream) .. ids
end

-- Returns the first member with this name, its stream and its ids.
local function queue_head(key, name)
  local member = redis.call('ZRANGE', key, '[' .. name .. '\0', '(' .. name .. '\1', 'BYLEX', 'LIMIT', '0', '1')[1]
  if not member then return nil end
  local stream, at = string.match(member, '^%w+:(%d+)()', #name + 2)
  return member, tonumber(stream), string.sub(member, at)
end

-- Adds consecutive entries of one stream to their queues. A new tenant's turn follows all others.
local function enqueue(q, stream, entries)
  local by_tenant, tenants, keeps_order = {}, {}, string.sub(q.rule, 1, 1) == 'o'
  for i = 1, #entries do
    local id, fields = entries[i][1], entries[i][2]
    local tenant, key = tenant_of(q, fields), keeps_order and field_of(fields, 'key')
    local ids = by_tenant[tenant]
    if ids then ids[#ids + 1] = id else by_tenant[tenant], tenants[#tenants + 1] = { id }, tenant end
    if key then redis.call('ZADD', q.base .. 'order', '0', queue_member(queue_name(key), stream, ' ' .. id)) end
  end
  local members, turns, sizes, turn = {}, {}, {}, decimal(q.now)
  for i, tenant in ipairs(tenants) do
    local ids, name = by_tenant[tenant], queue_name(tenant)
    for first = 1, #ids, 32 do
      local run = ' ' .. table.concat(ids, ' ', first, math.min(first + 31, #ids))
      members[#members + 1], members[#members + 2] = '0', queue_member(name, stream, run)
    end
    turns[2 * i - 1], turns[2 * i], sizes[2 * i - 1], sizes[2 * i] = turn, name, string.format('%d', #ids), name
  end
  if #tenants == 0 or redis.call('ZADD', q.base .. 'queues', unpack(members)) == 0 then return end
  q.now = q.now + 1
  if redis.call('ZADD', q.base .. 'turns', 'NX', unpack(turns)) == #tenants then
    redis.call('ZADD', q.base .. 'sizes', unpack(sizes))
  else
    for i = 1, #sizes, 2 do redis.call('ZADD', q.base .. 'sizes', 'INCR', sizes[i], sizes[i + 1]) end
  end
end

-- Whether no earlier entry of this one's key waits. If so, the entry leaves `order`.
local function passes_order(q, stream, id)
  local entry = string.sub(q.rule, 1, 1) == 'o' and entry_at(stream, id)
  local key = entry and field_of(entry[2], 'key')
  for _ = 1, key and 1000 or 0 do
    local member, its_stream, ids = queue_head(q.base .. 'order', queue_name(key))
    if not member then return true end
    local its_id = string.sub(ids, 2)
    local is_own = its_stream == stream and its_id == id
    if not is_own and deliveries_under(WAITING, its_stream, its_id) and entry_at(its_stream, its_id) then break end
    redis.call('ZREM', q.base .. 'order', member)
    if is_own then return true end
  end
  return not key
end

-- Passes ids from the front of a queue to `accepts(stream, id)` while `wants()`. Returns a visit for end_visits(),
-- with the number of ids `removed`, and the last member that it took from with the `rest` of that.
local function dequeue(q, name, wants, accepts)
  local visit, is_refused = { name = name, removed = 0 }, false
  while wants() and not is_refused do
    if visit.member then redis.call('ZREM', q.base .. 'queues', visit.member) end
    local member, stream, ids = queue_head(q.base .. 'queues', name)
    visit.member, visit.is_empty = nil, not member
    if not member then break end
    local at = 1
    while at <= #ids and wants() and not is_refused do
      local id = string.match(ids, '^ (%S+)', at)
      if accepts(stream, id) then at, visit.removed = at + #id + 1, visit.removed + 1 else is_refused = true end
    end
    if at > 1 then visit.member, visit.rest = member, at <= #ids and queue_member(name, stream, string.sub(ids, at)) end
  end
  return visit
end

-- Removes the accepted ids from the index. Returns the visits whose queues have ids left.
local function end_visits(q, visits)
  local members, rests, left, emptied, waits = {}, {}, {}, {}, {}
  for _, visit in ipairs(visits) do
    local name, change = visit.name, string.format('%d', -visit.removed)
    members[#members + 1] = visit.member
    if visit.rest then rests[#rests + 1], rests[#rests + 2] = '0', visit.rest end
    if not visit.is_empty and tonumber(redis.call('ZADD', q.base .. 'sizes', 'INCR', change, name)) > 0 then
      left[#left + 1] = visit
    else
      emptied[#emptied + 1], waits[#waits + 1] = name, 'throttled:' .. name
    end
  end
  if rests[1] then redis.call('ZADD', q.base .. 'queues', unpack(rests)) end
  if members[1] then redis.call('ZREM', q.base .. 'queues', unpack(members)) end
  if emptied[1] then
    redis.call('ZREM', q.base .. 'sizes', unpack(emptied))
    redis.call('ZREM', q.base .. 'turns', unpack(emptied))
    redis.call('HDEL', q.base .. 'state', unpack(waits))
  end
  return left
end
