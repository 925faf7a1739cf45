-- Reads the next jobs of a stream or a retry bucket, and shortens them on the server.
-- KEYS: a stream, or a retry bucket's items and bodies.
-- ARGV: the kind ('unread', 'released', 'running' or 'retry'), the group, 1 if Flota wrote the entries, the cursor; the
-- most jobs and bytes to examine, the most bytes of a value; the task or '' for all; then the ids, if not all.
-- A cursor is the start of an XRANGE or XPENDING. In a bucket it is `SCORE ITEM` of the last job examined.
-- Reply: {time, next cursor or '', rank of the last job examined, bytes examined, jobs}. A job is {rank, fields,
-- body size, message id, item, consumer, idle ms, deliveries, task or ''}. A rank is an entry id, or a due time in
-- that form.
local kind, group, is_copy, cursor = ARGV[1], ARGV[2], ARGV[3] == '1', ARGV[4]
local most, budget, longest = tonumber(ARGV[5]), tonumber(ARGV[6]), tonumber(ARGV[7])
local only_task, wanted = ARGV[8], {}
for i = 9, #ARGV do wanted[ARGV[i]] = true end

local ADDED = { attempt = true, origin = true, ['dead-last-error'] = true }
local SENT = { payload = true, id = true, key = true, ['stored-ms'] = true }

-- Returns the fields that a listing shows, and the size of the body. All fields of a foreign entry are its body.
local function shorten(fields, at)
  local kept, size, room = {}, 0, at.payload and 0 or longest
  for k = 1, #fields, 2 do
    local name, value = fields[k], fields[k + 1]
    if room > 0 or at[name] == k + 1 and (SENT[name] or ADDED[name]) then
      kept[#kept + 1] = string.sub(name, 1, longest)
      kept[#kept + 1] = string.sub(value, 1, longest)
    end
    if not (is_copy and ADDED[name]) then size, room = size + #name + #value, room - #name - #value - 6 end
  end
  return kept, at.payload and #fields[at.payload] or size
end

-- The Java layout has all headers in one JSON object.
local function task_of(fields, at)
  local own, json = fields[at['h:flota-task']], fields[at.headers]
  if own or not (json and string.find(json, '"flota-task"', 1, true)) then return own or '' end
  local ok, headers = pcall(cjson.decode, json)
  local task = ok and type(headers) == 'table' and headers['flota-task']
  return type(task) == 'string' and task or ''
end

local jobs, bytes, rank = {}, 0, '0-0'
local function add(fields, item, pending)
  local at = {}
  inline_payload(KEYS[1], fields)
  for k = #fields - 1, 1, -2 do at[fields[k]], bytes = k + 1, bytes + #fields[k] + #fields[k + 1] + 16 end
  if not (is_copy or string.find(KEYS[1], 'stream:topic:', 1, true)) then at.payload = nil end   -- an adopted stream
  local id = string.sub(fields[at.id] or is_copy and fields[at.origin] or rank, 1, longest)
  if #fields == 0 or #fields % 2 == 1 or #ARGV > 8 and not wanted[id] then return end
  local task = task_of(fields, at)
  if only_task ~= '' and task ~= only_task then return end
  local kept, size = shorten(fields, at)
  local consumer, idle = string.sub(pending[2] or '', 1, longest), math.max(pending[3] or 0, 0)
  if idle >= 9e11 then idle = 0 end -- release.lua has stored a retry's delay in it
  jobs[#jobs + 1] = { rank, kept, size, id, item, consumer, idle, pending[4] or 0, string.sub(task, 1, longest) }
end

-- Each reader examines one job, and returns false at the end.
local function read_unread()
  local entry = redis.call('XRANGE', KEYS[1], cursor, '+', 'COUNT', 1)[1]
  if not entry then return false end
  rank, cursor = entry[1], '(' .. entry[1]
  add(entry[2], '', {})
  return true
end

-- The next pending entries, last first. Tenant queues can hold millions, so each consumer's are read separately.
local function next_pending()
  local found = {}
  for _, owner in ipairs(redis.call('XPENDING', KEYS[1], group)[4] or {}) do
    local is_wanted = (owner[1] == '@free' or owner[1] == '@waiting') == (kind == 'released')
    for _, pending in ipairs(is_wanted and redis.call('XPENDING', KEYS[1], group, cursor, '+', most, owner[1]) or {}) do
      found[#found + 1], pending.rank = pending, padded(pending[1])
    end
  end
  table.sort(found, function(a, b) return a.rank > b.rank end)
  return found
end

local has_queues = kind == 'running' and redis.call('XPENDING', KEYS[1], group, '-', '+', 1, '@waiting')[1]
local listed = (kind == 'released' or has_queues) and next_pending()
local function read_pending()
  local pending = table.remove(listed or redis.call('XPENDING', KEYS[1], group, cursor, '+', 1))
  if not pending then return false end
  rank, cursor = pending[1], '(' .. pending[1]
  local entry = (listed or pending[2] ~= '@free') and redis.call('XRANGE', KEYS[1], rank, rank)[1]
  if entry then add(entry[2], '', pending) end
  return true
end

-- Consumers remove items between two pages, so a page cannot continue at an index.
local function index_after(score, item)
  if redis.call('ZSCORE', KEYS[1], item) == score then return redis.call('ZRANK', KEYS[1], item) + 1 end
  local first = redis.call('ZRANGEBYSCORE', KEYS[1], score, '+inf', 'LIMIT', 0, 1)[1]
  return first and redis.call('ZRANK', KEYS[1], first) or redis.call('ZCARD', KEYS[1])
end

local index = kind == 'retry' and index_after(string.match(cursor, '^(%S+) (.*)$'))
local function read_retry()
  local item, score = unpack(redis.call('ZRANGE', KEYS[1], index, index, 'WITHSCORES'))
  if not item then return false end
  local due = math.max(0, math.min(tonumber(score), 2 ^ 53))
  rank = string.format('%.0f-%.0f', math.floor(due), due % 1 * 4096)
  cursor, index = score .. ' ' .. item, index + 1
  local ok, fields = pcall(cmsgpack.unpack, redis.call('HGET', KEYS[2], item) or '')
  if ok and type(fields) == 'table' then add(fields, item, {}) end
  return true
end

local read = kind == 'unread' and read_unread or kind == 'retry' and read_retry or read_pending
for _ = 1, most do
  if not read() then cursor = '' end
  if cursor == '' or bytes >= budget then break end
end
local time = redis.call('TIME')
return { time[1] * 1000 + math.floor(time[2] / 1000), cursor, rank, bytes, jobs }
