-- Reads what this broker knows about a job in one group: its records, and the copies of its message that are not
-- settled.
-- KEYS: partition 0, the topic's meta key.
-- ARGV: topic, group, id; within how many ms a retry must be due to be found, 0, or 'all' before a cancellation; the
-- step and the position at which to continue, 0 and '' at first; how much backlog to read: 'none', 'near' or 'all'.
-- Reply: {the next step or -1, its position, time, record, its run field, endings, 1 if the id has a cancel mark, how
-- long the id counts as handled or -1 if it is locked or 0, 1 if draining, {{place, run, due in, 1 if replayed}...},
-- whether the group tracks its jobs: 'on', 'off' or '', the time of the last entry that the group has read}.
local t = redis.call('TIME')
local now = t[1] * 1000 + math.floor(t[2] / 1000)
local topic, group, id, horizon = ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4])
local has_name, backlog = is_reusable(id), ARGV[7]
local copies, budget, read_ms, full = {}, 2000, 0, nil
local function key(kind, rest) return NAMESPACE .. 'streaming:mq:' .. kind .. ':' .. topic .. rest end
local function text(reply) return type(reply) == 'string' and reply or '' end
local function is_before(a, b) return padded(a) < padded(b) end
local function add(place, due, of, run, is_replay)
  if of == id then copies[#copies + 1] = { place, whole(run or 0), math.max(0, due - now), is_replay and 1 or 0 } end
end

-- The group's oldest entry that may be unsettled, and the last one that it has read.
local function positions(stream)
  for _, info in ipairs(redis.call('XINFO', 'GROUPS', stream)) do
    local of = {}
    for k = 1, #info, 2 do of[info[k]] = info[k + 1] end
    local read = of['last-delivered-id']
    if of.name == group then return of.pending > 0 and redis.call('XPENDING', stream, group)[2] or read, read end
  end
  return '0-0', '0-0'
end

-- An index saves later lookups from reading a backlog again. It maps the last three digits of an id to "TAG:ENTRY;"
-- for each entry from `@from` to `@to`, where TAG is the six digits before them. Any failed write only costs time.
local function extend(index, lists, oldest, last)
  if full == nil then full = is_full() end
  if full and not open_overdraft('index', 1048576) then return end
  if type(redis.pcall('HSET', index, '@from', oldest, '@to', last)) ~= 'number' then return end
  redis.call('PEXPIRE', index, 600000)
  for _, list in ipairs(lists) do
    local old, kept = redis.call('HGET', index, list.slot) or '', 1
    for entry, after in string.gmatch(old, ':([^;]+);()') do
      if not is_before(entry, oldest) then break end
      kept = after
    end
    redis.call('HSET', index, list.slot, string.sub(old, kept) .. table.concat(list))
    if full then charge_overdraft('index', 25 * #list) end
  end
end

-- A UUIDv7 begins with its send time. Returns the id of its entry, if that is among the first 16 since then.
local function near_send(stream)
  local sent = tonumber(string.sub(id, 1, 8), 16) * 65536 + tonumber(string.sub(id, 10, 13), 16)
  for _, ahead_ms in ipairs({ 0, 10, 100 }) do -- of the producer's clock
    local from = whole(math.max(0, sent - ahead_ms)) .. '-0'
    for _ = 1, 16 do
      local entry = budget > 0 and redis.call('XRANGE', stream, from, '+', 'COUNT', 1)[1]
      if not entry then break end
      if job_of(entry[2], stream, entry[1]) == id then return entry[1] end
      for _, value in ipairs(entry[2]) do budget = budget - #value / 2048 end
      from, budget = '(' .. entry[1], budget - 1
    end
  end
end

-- Returns the position at which to continue, or nil at the end of the stream.
local function search_stream(stream, index, position)
  local is_empty = (tonumber(redis.pcall('XLEN', stream)) or 0) == 0
  if is_empty and (horizon == 0 or redis.call('TYPE', stream).ok ~= 'stream') then return nil end
  local oldest, read = positions(stream)
  read_ms = math.max(read_ms, math.min(tonumber(string.match(read, '%d+')), now))
  local function examine(entry_id)
    local is_read = not is_before(read, entry_id)
    local pending = is_read and redis.call('XPENDING', stream, group, entry_id, entry_id, 1)[1]
    local entry = (pending or not is_read) and redis.call('XRANGE', stream, entry_id, entry_id)[1]
    local place = pending and pending[2] ~= '@waiting' and 'pending' or 'unread'
    if entry then add(place, now, job_of(entry[2], stream, entry_id)) end
  end
  -- An index is cheaper than a guess, and is extended by the search that follows.
  if backlog == 'near' then
    local entry_id = redis.call('EXISTS', index) == 0 and near_send(stream)
    if entry_id then examine(entry_id) end
    return nil
  end
  local known = redis.pcall('HMGET', index, '@from', '@to', string.sub(id, -3))
  if known[2] and full == nil then full = is_full() end -- before the first write
  if known[2] and (is_before(oldest, known[1]) or is_before(known[2], oldest)) then
    redis.pcall('PEXPIRE', index, 0) -- the group was reset, or has passed the index
    known = {}
  elseif known[2] then
    redis.pcall('PEXPIRE', index, 600000)
  end
  local found, last = {}, known[2]
  for entry in string.gmatch(known[3] or '', string.sub(id, -9, -4) .. ':([^;]+)') do found[#found + 1] = entry end
  local has_gap = position ~= '' and is_before(last or oldest, position)
  if has_gap then last = position end
  local lists, by_slot, before, count, page = {}, {}, budget, 1
  repeat
    page, count = redis.call('XRANGE', stream, last and '(' .. last or oldest, '+', 'COUNT', count), 16
    for _, entry in ipairs(page) do
      local of, bytes = '', 0
      for k = #entry[2] - 1, 1, -2 do
        bytes = bytes + #entry[2][k + 1]
        if entry[2][k] == 'id' then of = string.lower(entry[2][k + 1]) end
      end
      if of == id then found[#found + 1] = entry[1] end
      if (is_reusable(of) == has_name or string.find(index, ':retry$')) and string.find(of, UUID) then
        local slot = string.sub(of, -3)
        if not by_slot[slot] then by_slot[slot] = { slot = slot }; lists[#lists + 1] = by_slot[slot] end
        table.insert(by_slot[slot], string.sub(of, -9, -4) .. ':' .. entry[1] .. ';')
      end
      last, budget, count = entry[1], budget - 1 - bytes / 2048, bytes > 65536 and 1 or count
    end
  until #page == 0 or budget <= 0
  if before - budget > 50 and not has_gap then extend(index, lists, oldest, last) end
  -- A status needs only the latest run.
  for i = horizon and math.max(1, #found - 49) or 1, #found do
    if position == '' or is_before(position, found[i]) then examine(found[i]) end
  end
  return #page > 0 and last or nil
end

local function search_retries(bucket, position)
  local from, to = position == '' and '-inf' or '(' .. position, horizon and whole(now + horizon) or '+inf'
  while budget > 0 do
    local items = redis.call('ZRANGEBYSCORE', bucket, from, to, 'WITHSCORES', 'LIMIT', 0, 16)
    if #items == 0 then return nil end
    position = items[#items]
    items = redis.call('ZRANGEBYSCORE', bucket, from, position, 'WITHSCORES') -- with all that have the last score
    for k = 1, #items, 2 do
      local body = redis.call('HGET', bucket .. ':body', items[k]) or ''
      if string.find(body, id, 1, true) then add('unread', items[k + 1], job_of(unpacked(body))) end
      budget = budget - 1 - #body / 2048
    end
    from = '(' .. position
  end
  return position
end

for _, partition in ipairs(redis.pcall('ZRANGE', key('delay', ''), 0, -1)) do
  local bucket = key('delay', ':' .. partition)
  local due = redis.call('ZSCORE', bucket, id)
  if due then
    local fields = unpacked(redis.call('HGET', bucket .. ':body', id))
    local of, run = job_of(fields)
    local new_run = t[1] * 1000000 + t[2]
    if of and not run and not horizon then -- an older release sent it, and the mark needs a run
      fields[#fields + 1] = 'flota-run'; fields[#fields + 1] = whole(new_run)
      redis.call('HDEL', bucket .. ':body', '') -- a full server accepts this write, and then the other
      redis.call('HSET', bucket .. ':body', id, cmsgpack.pack(fields))
    end
    add('scheduled', due, id, run or new_run)
  end
end

-- Each partition has three steps, in the order in which a message moves.
local steps = 3 * math.min(tonumber(redis.pcall('HGET', KEYS[2], 'partitions')) or 1, 1000)
local step, position = tonumber(ARGV[5]), ARGV[6]
while step < steps and budget > 0 do
  local partition, stopped_at = math.floor(step / 3), nil
  local stream = NAMESPACE .. 'stream:topic:' .. topic .. ':p:' .. partition
  local index = key('topic', ':index:' .. group .. ':' .. partition)
  if step % 3 == 2 then
    stopped_at = search_stream(stream .. ':retry:' .. group, index .. ':retry', position)
  elseif backlog ~= 'none' and step % 3 == 0 then
    -- Older releases extend the first index, and only with names.
    if not has_name then index = index .. ':unnamed' end
    stopped_at = search_stream(partition == 0 and KEYS[1] or stream, index, position)
  elseif backlog == 'all' and horizon ~= 0 then
    stopped_at = search_retries(key('retry', ':' .. group .. ':' .. partition), position)
  end
  step, position = stopped_at and step or step + 1, stopped_at or ''
end

local record, marks = redis.call('HMGET', key('job', ':' .. id), group, group .. ':run'), key('job', ':cancelled')
local has_mark = redis.call('ZSCORE', marks, id) or redis.call('ZSCORE', marks, id .. ':' .. group)
local once = key('once', ':' .. group .. ':' .. id)
local holder, endings = redis.pcall('GET', once), redis.pcall('HMGET', key('job', ':ended'), id, id .. ':' .. group)
local function tracking(member)
  return (tonumber(redis.pcall('ZSCORE', key('topic', ':tracking:' .. group), member)) or 0) > now and member
end
return { step < steps and step or -1, position, now, text(record[1]), text(record[2]),
  { text(endings[1]), text(endings[2]) }, has_mark and 1 or 0,
  holder == '' and redis.call('PTTL', once) or holder and -1 or 0,
  redis.call('EXISTS', NAMESPACE .. 'streaming:mq:draining'), copies, tracking('on') or tracking('off') or '', read_ms }
