-- Claims a page of pending entries, and dead-letters those that have reached the delivery limit.
-- KEYS: the stream, the dead letters, the group's owners.
-- ARGV: group, consumer, partition, lease token or ''; the consumer to claim from, '' for all, '@others' for all but
-- '@waiting', or '@none' for entries without an owner; the least idle time in ms, cursor, page size, delivery limit;
-- the deliveries that make an entry a suspect, the most suspects to return, 1 if no entry may be passed; then the ids
-- to skip, and 'attempt N' to skip the entries whose next attempt is N. With 'uncounted', the caller counts the
-- deliveries that lib/last_attempt.lua selects. With 'tasks', the limit applies to the entry's own deliveries alone.
-- A consumer that tracks jobs adds 'track LIFETIME CEILING', as for track.lua.
-- Reply: {cursor, {{id, deliveries, fields}...}, {dead-lettered ids}, {trimmed ids}}, or {'fenced'}. If 'details' is
-- among the ids, {{message id or '', attempts, task if any} for each dead letter} follows, then 1 if a suspect was
-- left, then {{id, ms}...} for the retries that release.lua has marked, and that are not yet due.
if ARGV[4] ~= '' and redis.call('HGET', KEYS[3], ARGV[3]) ~= ARGV[4] .. ' ' .. ARGV[2] then return { 'fenced' } end
local g, me, from, page = ARGV[1], ARGV[2], ARGV[5], tonumber(ARGV[8])
local hand = {}
for i = 13, #ARGV do hand[ARGV[i]] = true end
local list = (from == '' or from == '@none') and redis.call('XPENDING', KEYS[1], g, ARGV[7], '+', page)
  or redis.call('XPENDING', KEYS[1], g, ARGV[7], '+', page, from)
for _, owner in ipairs(from == '@others' and redis.call('XPENDING', KEYS[1], g)[4] or {}) do
  local own = owner[1] ~= '@waiting' and redis.call('XPENDING', KEYS[1], g, ARGV[7], '+', page, owner[1])
  for _, p in ipairs(own or {}) do list[#list + 1] = p end
  table.sort(list, function(a, b) return padded(a[1]) < padded(b[1]) end)
  list = { unpack(list, 1, math.min(#list, page)) }
end
local cursor = #list == page and '(' .. list[page][1] or ''
local got, dead, lost, room, ordered = {}, {}, {}, tonumber(ARGV[11]), ARGV[12] == '1'
local deaths, has_left, delays = {}, 0, {}
local bytes, stamp = 0, stamper(KEYS[2], 'dead-ms')
local is_adopted = not string.find(KEYS[1], 'stream:topic:', 1, true)
local FLOTA_NAME = '%.' .. string.rep('%x', 16) .. '%.%d+$'
local lifetime, ceiling = string.match(ARGV[#ARGV], '^track (%d+) (%d+)$')
local function job_key(name) return string.gsub(KEYS[2], 'stream:topic:(.*):dlq$', 'streaming:mq:job:%1:') .. name end
local function is_skipped(entry) -- a dead letter could be replayed, and would run
  local job, run = job_of(lifetime and entry[2] or {}, KEYS[1], entry[1])
  return job and is_cancelled(job_key('cancelled'), job, whole(run), g, now_ms())
end
local function record_death(entry, attempts)
  local job, run = job_of(lifetime and entry[2] or {}, KEYS[1], entry[1])
  if not job then return end
  local key, now = job_key(job), now_ms()
  if replaces(read_record(key, g, now), run, 'dead', tonumber(ceiling)) then
    local why = 'the delivery limit was reached, and the last consumer stopped without settling the job'
    write_record(key, g, run, 'dead ' .. whole(attempts) .. ' -', why, record_times(now, now + lifetime, now), redis.call('PTTL', key))
  end
end
for i, p in ipairs(list) do
  if bytes > 8388608 then cursor = '(' .. list[i - 1][1]; break end -- keeps the reply within the client's limits
  local id, n = p[1], math.min(p[4], 2147483647) -- XNACK FATAL sets the largest count
  if is_adopted and not string.find(p[2], '^@') and not string.find(p[2], FLOTA_NAME) then
    n = math.min(n, tonumber(ARGV[9]) - 1) -- another program's deliveries leave one attempt
  end
  if not hand[id] and math.max(p[3], 0) >= tonumber(ARGV[6]) and (from ~= '@none' or p[2] == '') then
    local e = redis.call('XRANGE', KEYS[1], id, id)[1]
    local f = escape_foreign(KEYS[1], e and e[2]) or {}
    for k = 1, e and #e[2] or 0 do bytes = bytes + #e[2][k] + 32 end
    local before = 0 -- deliveries of the message before this entry was made
    local name, task
    for k = 1, #f, 2 do
      if f[k] == 'attempt' then before = (tonumber(f[k + 1]) or 1) - 1 elseif f[k] == 'id' then name = name or f[k + 1]
      elseif f[k] == 'h:flota-task' then task = task or f[k + 1] end
    end
    local had = p[2] == me and n - 1 or n -- one's own that is not in hand did not arrive the last time
    if not e then redis.call('XACK', KEYS[1], g, id); lost[#lost + 1] = id
    elseif had + (hand.tasks and 0 or before) >= tonumber(ARGV[9]) and not is_skipped(e) then
      local d = dead_letter(KEYS[2], id, f, g, ARGV[3], 'deliveries', string.format('%.0f', had + before), tostring(n))
      redis.pcall('XDEL', KEYS[2], '0-0') -- memory pressure refuses only a first write: this one moves
      if type(redis.pcall('XADD', KEYS[2], '*', unpack(stamp(d)))) == 'string' then redis.call('XACK', KEYS[1], g, id); dead[#dead + 1] = id
        record_death(e, had + before)
        deaths[#deaths + 1] = { name or '', had + before, task }
      elseif ordered then cursor = id; break end -- refused: it stays pending, and nothing may pass it
    elseif had >= tonumber(ARGV[10]) and room == 0 then
      has_left = 1
      if ordered then cursor = id; break end
    elseif not hand['attempt ' .. whole(had + before + 1)] then
      if had >= tonumber(ARGV[10]) then room = room - 1 end
      local is_uncounted = is_counted_later(KEYS[1], f, had, hand.uncounted and tonumber(ARGV[9]))
      redis.call('XCLAIM', KEYS[1], g, me, 0, id, 'RETRYCOUNT', is_uncounted and had or had + 1, 'JUSTID')
      got[#got + 1] = { id, had + 1, #e[2] > 500000 and fold(e[2]) or e[2] }
      if p[2] == '@free' and p[3] >= 9e11 and p[3] < 1e12 then delays[#delays + 1] = { id, 1e12 - p[3] } end
    end
  end
end
return hand.details and { cursor, got, dead, lost, deaths, has_left, delays } or { cursor, got, dead, lost }
