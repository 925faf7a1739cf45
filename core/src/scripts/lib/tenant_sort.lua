-- Fills and repairs tenant queues. Needs lib/memory.lua and lib/tenant_queues.lua.
-- An index also has the numbers of its `first` and `last` stream, and `is_own` if the caller owns its partition.
-- Its function `takes_alone(q, stream, entry)` returns true if it takes the only unread entry, which stays unsorted.
-- A `budget` has the `entries` and `bytes` that one script may still examine, and `is_full` for the server's memory.
local QUEUE_KEYS = 'queues turns sizes order state'

local function has_budget(budget) return budget.entries > 0 and budget.bytes > 0 end

-- Charges entries to the budget, and returns their size.
local function spend(budget, entries)
  local bytes = 0
  for i = 1, #entries do
    local fields = entries[i][2]
    for k = 2, #fields, 2 do bytes = bytes + #fields[k] end
  end
  budget.entries, budget.bytes = budget.entries - #entries, budget.bytes - bytes
  return bytes
end

local function waiting_in(stream, from, count)
  local key = stream_key(stream)
  return redis.call('EXISTS', key) == 1 and redis.pcall('XPENDING', key, GROUP, from, '+', count, WAITING) or {}
end

-- Empties the index, and makes sort_waiting() start again at `stream`, if there is one.
local function reset_queues(q, rule, stream)
  for name in string.gmatch(QUEUE_KEYS, '%a+') do redis.call('PEXPIRE', q.base .. name, '0') end
  -- The index of the other kind of group is out of date from now on.
  for partition = q.first / 2, q.last / 2 do
    redis.call('PEXPIRE', KEYS[1] .. ':' .. (q.is_own and 'all' or partition) .. ':state', '0')
  end
  q.rule, q.cursor = rule, stream and stream .. ' -' or ''
  redis.call('HSET', q.base .. 'state', 'rule', rule, 'cursor', q.cursor)
end

-- Reads the state into `q`, and checks the index once a second. Another rule stays while other consumers use it.
local function open_queues(q, rule, limits)
  local state = redis.call('HMGET', q.base .. 'state', 'rule', 'cursor', 'checked', 'limits', 'sorter', 'streams')
  local age, last, stream = q.now - (tonumber(state[3]) or 0), (tonumber(state[6]) or 0) - 1, q.first
  q.rule, q.cursor, q.sorter, q.last = state[1], state[2] or '', state[5], math.max(q.last, last)
  if q.rule == rule and age >= 0 and age < 1000000 and q.last == last then return end
  while stream and not waiting_in(stream, '-', '1')[1] do stream = stream < q.last and stream + 1 end
  if q.rule ~= rule and stream and not q.is_own and math.abs(age) < 15000000 then return end
  local tenants = redis.call('ZCARD', q.base .. 'turns')
  local is_whole = tenants == redis.call('ZCARD', q.base .. 'sizes') and q.last == last
    and tenants <= redis.call('ZCARD', q.base .. 'queues') and (tenants == 0) == not stream
  if q.rule ~= rule or not is_whole then
    reset_queues(q, rule, stream)
  elseif state[4] ~= limits or age < 0 then -- the waits are for other limits, or the clock was set back
    local names = redis.call('ZRANGEBYSCORE', q.base .. 'turns', '(' .. decimal(q.now), '+inf', 'LIMIT', '0', '1000')
    for _, name in ipairs(names) do redis.call('ZADD', q.base .. 'turns', decimal(q.now), name) end
    if #names == 1000 then return end
  end
  redis.call('HSET', q.base .. 'state', 'checked', decimal(q.now), 'limits', limits, 'streams', decimal(q.last + 1))
  for name in string.gmatch(stream and QUEUE_KEYS or 'state', '%a+') do
    redis.call('PEXPIRE', q.base .. name, '86400000')
  end
end

-- Continues to rebuild the index from the pending entries.
local function sort_waiting(q, budget)
  while q.cursor ~= '' and has_budget(budget) do
    local number, from = string.match(q.cursor, '^(%d+) (.*)')
    local stream, entries = tonumber(number), {}
    q.cursor = stream < q.last and (stream + 1) .. ' -' or ''
    for _, pending in ipairs(waiting_in(stream, from, '128')) do
      -- A deleted entry is listed too, so that a consumer reports it.
      entries[#entries + 1], q.cursor = entry_at(stream, pending[1]) or { pending[1], {} }, number .. ' (' .. pending[1]
      spend(budget, { entries[#entries] })
      if not has_budget(budget) then break end
    end
    enqueue(q, stream, entries)
    redis.call('HSET', q.base .. 'state', 'cursor', q.cursor)
  end
end

-- Sorts up to `count` unread entries of each stream. Returns the streams that may have more, and the largest mean size.
local function sort_page(q, streams, count, budget)
  local words, more, size, at = {}, {}, 1, 1
  for i = 1, #streams do words[i] = stream_key(streams[i]) end
  for i = 1, #streams do words[#streams + i] = '>' end
  local reply = redis.call('XREADGROUP', 'GROUP', GROUP, WAITING, 'COUNT', count, 'STREAMS', unpack(words))
  for _, read in ipairs(reply or {}) do
    local key, entries, args = read[1], read[2], {}
    while at < #streams and words[at] ~= key do at = at + 1 end
    local is_alone = #reply == 1 and #entries == 1 and count ~= '1'
    if is_alone and q.takes_alone(q, streams[at], entries[1]) then break end
    for i = 1, #entries do args[i] = entries[i][1] end
    args[#args + 1], args[#args + 2], args[#args + 3] = 'RETRYCOUNT', '0', 'JUSTID'
    redis.call('XCLAIM', key, GROUP, WAITING, '0', unpack(args))
    enqueue(q, streams[at], entries)
    if budget.is_full then charge_overdraft('tenants', 200 * #entries) end
    size = math.max(size, spend(budget, entries) / #entries)
    if #entries == tonumber(count) then more[#more + 1] = streams[at] end
  end
  return more, size
end

-- Sorting a burst must not be what fills the server. Once it is full anyway, the overdraft applies.
local function lacks_memory(q, budget)
  if budget.is_full then return not open_overdraft('tenants', 1048576) end
  if not q.sorter then return false end
  local used, max = memory_use()
  return max > 0 and used > 0.95 * max
end

-- Sorts the `streams` of an index for the consumer `me`. Returns why entries may be unsorted, which is 'more', 'full'
-- or 'busy', and whether those may have to precede sorted ones.
local function sort_streams(q, me, budget)
  -- One consumer sorts a burst. If all did, each take would wait for a page of every other.
  local since, sorter = string.match(q.sorter or '', '^(%d+) (.*)')
  if sorter and sorter ~= me and not q.is_own and math.abs(q.now - since) < 50000 then return 'busy' end
  sort_waiting(q, budget)
  local is_stalled = q.cursor == '' and lacks_memory(q, budget) and redis.call('EXISTS', q.base .. 'turns') == 1
  local streams, count, size = q.streams, #q.streams > 8 and '1' or '4' -- COUNT does not limit bytes
  while streams[1] and has_budget(budget) and not is_stalled do
    streams, size = sort_page(q, streams, count, budget)
    count = streams[1] and decimal(math.ceil(math.min(budget.entries, 1048576 / size) / #streams))
  end
  if streams[1] then
    redis.call('HSET', q.base .. 'state', 'sorter', decimal(q.now) .. ' ' .. me)
    if is_stalled then return 'full' end
    return 'more', q.cursor ~= '' or streams[#streams] % 2 == 1
  elseif sorter then
    redis.call('HDEL', q.base .. 'state', 'sorter')
  end
end
