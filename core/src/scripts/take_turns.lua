-- Puts entries back into their tenant queues, sorts new ones, and takes entries from the tenants whose turn it is.
-- KEYS: the start of the names of the group's tenant keys, partition 0.
-- ARGV: topic, group, consumer, its rule; its limits per tenant as any text, with which it counts deliveries itself;
-- the number of streams or 0 in an exclusive group; the most entries to take in all, and from one tenant; the streams
-- to sort, after `!` if the call is only to end waits, and before `?` to get their positions;
-- `STREAM ID DELIVERIES WAIT;` for each entry to put back, where its tenant waits for WAIT ms; then `+TENANT` to end a
-- wait, and `-TENANT` to take nothing from that tenant; last `=LIMIT` if the caller counts the deliveries that
-- lib/last_attempt.lua selects.
-- Reply: {ms until a tenant may have an entry to take or -1, 1 if the caller should sort on or 2 if memory is too full,
-- entries found deleted, the last stream visited, how many tenants shared the turns, {stream, its last sorted id...}
-- unless more can be taken now, {stream, {{id, deliveries, fields}...}...}}. With `!`, it is 0 if none of those
-- tenants has a queue.
local me, has_limits, is_exclusive = ARGV[3], ARGV[5] ~= '', ARGV[6] == '0'
local most, each = tonumber(ARGV[7]), tonumber(ARGV[8])
local limit = tonumber(string.match(ARGV[#ARGV], '^=(%d+)$') or '')
local last_tenant = limit and #ARGV - 1 or #ARGV
local function base_of(stream) return KEYS[1] .. (is_exclusive and string.format(':%d:', stream / 2) or ':all:') end

local function resumes_a_queue()
  local asked = {}
  for number in string.gmatch(ARGV[9], '%d+') do
    local turns = base_of(number - number % 2) .. 'turns'
    for i = 11, asked[turns] and 0 or last_tenant do
      if redis.call('ZSCORE', turns, queue_name(string.sub(ARGV[i], 2))) then return true end
    end
    asked[turns] = true
  end
end
if string.sub(ARGV[9], 1, 1) == '!' and not resumes_a_queue() then return 0 end

local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]
-- Turns that are given out in one script lie a microsecond apart.
local READY = now + 2000
local budget = { entries = 768, bytes = 4194304, is_full = is_full() }
if budget.is_full then redis.call('PERSIST', NOTHING) end -- a full server accepts this write, and then the others

local indexes, to_visit = {}, {}
local function index_of(stream)
  local first = is_exclusive and stream - stream % 2 or 0
  indexes[first] = indexes[first] or {
    base = base_of(first), now = now, is_own = is_exclusive,
    first = first, last = is_exclusive and first + 1 or ARGV[6] - 1, streams = {}, rule = false, cursor = false,
  }
  return indexes[first]
end
for number in string.gmatch(ARGV[9], '%d+') do
  local q = index_of(tonumber(number))
  q.streams[#q.streams + 1] = tonumber(number)
  if #q.streams == 1 then to_visit[#to_visit + 1] = q end
end

for number, id, deliveries, wait_ms in string.gmatch(ARGV[10], '(%d+) (%S+) (%d+) (%d+);') do
  local stream = tonumber(number)
  if deliveries_under(me, stream, id) then
    local q, entry = index_of(stream), entry_at(stream, id)
    if not q.rule then open_queues(q, ARGV[4], ARGV[5]) end
    redis.call('XCLAIM', stream_key(stream), GROUP, WAITING, '0', id, 'RETRYCOUNT', deliveries, 'JUSTID')
    enqueue(q, stream, { entry or { id, {} } })
    if entry and wait_ms ~= '0' then
      local name, turn = queue_name(tenant_of(q, entry[2])), decimal(now + 1000 * wait_ms)
      redis.call('ZADD', q.base .. 'turns', 'XX', turn, name)
      redis.call('HSET', q.base .. 'state', 'throttled:' .. name, turn)
    end
  end
end

local skipped, skips = {}, 0
for i = 11, last_tenant do
  local name = queue_name(string.sub(ARGV[i], 2))
  if string.sub(ARGV[i], 1, 1) == '-' then
    skipped[name], skips = true, skips + 1
  else
    for _, q in ipairs(to_visit) do redis.call('ZADD', q.base .. 'turns', 'XX', 'LT', decimal(now), name) end
  end
end

local got, batches, lost, sharing, room = 0, {}, 0, 0, { entries = most + 512, bytes = 8388608 }

-- The arguments of ZADD, by stream, for the entries that may have passed older ones. free_handled.lua reads them.
local passing = {}

local function add_to_reply(stream, entry, deliveries)
  if batches[#batches - 1] ~= stream then batches[#batches + 1], batches[#batches + 2] = stream, {} end
  table.insert(batches[#batches], { entry[1], deliveries + 1, #entry[2] > 500000 and fold(entry[2]) or entry[2] })
  got = got + 1
end

-- An entry that finds no queue has nothing to wait for.
local function takes_alone(q, stream, entry)
  local is_wanted = got < most and skips == 0 and q.cursor == '' and string.sub(q.rule, 1, 1) ~= 'o'
  if not is_wanted or redis.call('EXISTS', q.base .. 'turns') == 1 then return false end
  redis.call('XCLAIM', stream_key(stream), GROUP, me, '0', entry[1], 'RETRYCOUNT', has_limits and '0' or '1', 'JUSTID')
  inline_payload(stream_key(stream), entry[2])
  spend(room, { entry })
  add_to_reply(stream, entry, 0)
  q.alone, sharing = { [stream] = entry[1] }, sharing + 1
  return true
end

-- Adds a listed entry to the reply if it still waits. Returns false if it must stay in its queue.
local function claim(q, stream, id, passes_others)
  local deliveries, key = deliveries_under(WAITING, stream, id), stream_key(stream)
  if deliveries and not passes_order(q, stream, id) then return false end
  local count = deliveries and string.format('%d', has_limits and deliveries or deliveries + 1)
  local entry = count and redis.call('XCLAIM', key, GROUP, me, '0', id, 'RETRYCOUNT', count)[1]
  if entry then inline_payload(key, entry[2]) end
  spend(room, { entry or { id, {} } })
  if entry then
    if not has_limits and is_counted_later(key, entry[2], deliveries, limit) then
      redis.call('XCLAIM', key, GROUP, me, '0', id, 'RETRYCOUNT', deliveries, 'JUSTID')
    end
    add_to_reply(stream, entry, deliveries)
    if passes_others then
      local args, ms = passing[stream] or {}, string.match(id, '^%d+')
      passing[stream], args[#args + 1], args[#args + 2] = args, ms * 1000 <= now and ms or decimal(now / 1000), id
    end
  elseif deliveries then
    redis.call('XACK', key, GROUP, id)
    lost = lost + 1
  end
  return true
end

-- A tenant that was just over its limit rests after `count` entries, until the caller has checked them. Otherwise every
-- idle consumer would take one, and put it back.
local function next_turn(q, wait_end, count)
  q.now = q.now + 1
  return wait_end and now < wait_end + 2000000 and count > 0 and q.now + 20000 * count / each or q.now
end

-- Gives each tenant whose turn it is an equal number of entries. Returns when more can be taken.
local function take(q)
  if q.alone then return math.huge end
  local page, before = most - got + skips + (string.sub(q.rule, 1, 1) == 'o' and 64 or 0), room.entries
  local turns, goal, names, later = q.base .. 'turns', 0, {}, math.huge
  local first = redis.call('ZRANGE', turns, '0', string.format('%d', page), 'WITHSCORES')
  for i = 1, #first, 2 do
    if tonumber(first[i + 1]) > READY then later = tonumber(first[i + 1]); break end
    names[#names + 1] = first[i]
  end
  if most == 0 or #names == 0 then return #names > 0 and now or later end
  sharing = sharing + (#names > page and redis.call('ZCARD', turns) or #names)
  local quota, visits, soonest = math.max(1, math.min(each, math.floor((most - got) / #names))), {}, later
  local function wants() return got < goal and has_budget(room) end
  local function accepts(stream, id) return claim(q, stream, id, first[3]) end
  for _, name in ipairs(names) do
    local had = got
    goal = math.min(got + quota, most)
    if not wants() then
      soonest = now
    elseif not skipped[name] then
      local visit = dequeue(q, name, wants, accepts)
      visits[#visits + 1], visit.count = visit, got - had
    end
  end
  local left, waits, served = end_visits(q, visits), {}, {}
  for i, visit in ipairs(left) do waits[i] = 'throttled:' .. visit.name end
  local wait_ends = has_limits and waits[1] and redis.call('HMGET', q.base .. 'state', unpack(waits)) or {}
  for i, visit in ipairs(left) do
    local turn = next_turn(q, tonumber(wait_ends[i]), visit.count)
    served[2 * i - 1], served[2 * i], soonest = decimal(turn), visit.name, math.min(soonest, turn)
  end
  if served[1] then redis.call('ZADD', turns, unpack(served)) end
  -- Ready tenants that gave nothing wait for an entry of another tenant.
  if room.entries == before then return #names > page and now + 10000 or later end
  return #names > page and now or soonest
end

local due, unsorted, last = math.huge, 0, 0
for _, q in ipairs(to_visit) do
  if unsorted == 1 or most > 0 and got == most or not has_budget(room) then due = now; break end
  if not q.rule then open_queues(q, ARGV[4], ARGV[5]) end
  q.takes_alone = takes_alone
  local had, why, may_overtake = got, sort_streams(q, me, budget)
  due, last, q.is_unsorted = math.min(due, is_exclusive and may_overtake and now or take(q)), q.last, why
  if why == 'more' then
    unsorted, due = 1, now
  elseif why == 'full' then
    unsorted, due = 2, math.min(due, got > had and now or now + 1000000)
  elseif why == 'busy' then
    due = math.min(due, now + 50000)
  end
end

for stream, args in pairs(passing) do redis.call('ZADD', KEYS[1] .. ':taken:' .. decimal(stream), unpack(args)) end

local function position_of(q, stream)
  if q.alone and q.alone[stream] then return q.alone[stream] end
  for _, info in ipairs(redis.call('XINFO', 'GROUPS', stream_key(stream))) do
    if field_of(info, 'name') == GROUP then return field_of(info, 'last-delivered-id') end
  end
end

local positions = {}
for _, q in ipairs(due > READY and string.sub(ARGV[9], -1) == '?' and to_visit or {}) do
  for _, stream in ipairs(q.streams) do
    local id = position_of(q, stream)
    if id then
      positions[#positions + 1], positions[#positions + 2] = stream, q.is_unsorted and '18446744073709551615-0' or id
    end
  end
end
local wait_ms = due == math.huge and -1 or due <= READY and 0 or math.ceil((due - now) / 1000)
return { wait_ms, unsorted, lost, last, sharing, positions, batches }
