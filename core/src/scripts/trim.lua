-- Stores a topic's retention, and applies it to one stream.
-- KEYS: the stream, the group registry, the meta key.
-- ARGV: 1 to delete acknowledged entries, the most entries and the greatest age or -1, the most entries to delete, the
-- least time to keep an acknowledged entry, the retention's version.
-- Reply: {'ok', deleted, how many of them were unacknowledged, their group, retention}, {'missing', groups} or {'none', ...}.
-- 'ok' ends with 1 if the stream was empty, or if the retention keeps everything.
local now = now_ms()
local full = is_full()
if not full then reset_overdraft() end
local function rank(r) return { r[1], r[3] < 0 and r[4] < 0 and 1 or 0, 1 - r[2], r[3] < 0 and 2^53 or r[3], r[4] < 0 and 2^53 or r[4] } end
local function beats(a, b)                            -- the later word, and of equal ones that which loses less
  a, b = rank(a), rank(b)
  for i = 1, 5 do if a[i] ~= b[i] then return a[i] > b[i] end end
  return false
end
local rule = { tonumber(ARGV[6]), tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3]) }
local v, d, l, a = string.match(redis.call('HGET', KEYS[3], 'retention') or '', '^(%d+) ([01]) (%-?%d+) (%-?%d+)$')
local there = v and { tonumber(v), tonumber(d), tonumber(l), tonumber(a) } or { 0, 1, -1, -1 }
if rule[1] > 0 and beats(rule, there) then
  redis.call('PERSIST', KEYS[3])                      -- a write that memory pressure does not refuse: a trim makes room
  redis.call('HSET', KEYS[3], 'retention', string.format('%.0f %.0f %.0f %.0f', unpack(rule)))
elseif v then rule = there end
if rule[1] == 0 and string.find(KEYS[3], 'streaming:mq:topic:@', 1, true) then rule = { 0, 0, -1, -1 } end   -- adopted
local word = string.format('%.0f %.0f %.0f %.0f', unpack(rule))
local done, most, age = rule[2] == 1, rule[3], rule[4]
local function key(id) local m, s = string.match(id, '^(%d+)%-(%d+)$'); return string.rep('0', 20 - #m) .. m .. string.rep('0', 20 - #s) .. s end
local function first() local e = redis.call('XRANGE', KEYS[1], '-', '+', 'COUNT', 1)[1]; return e and key(e[1]), e end
local unlimited, head, entry = most < 0 and age < 0
if done or not unlimited then head, entry = first() end
if not head and redis.call('EXISTS', KEYS[1]) == 0 then return { 'none', 0, 0, '', word } end
local young = done and head and not full and tonumber(ARGV[5]) or 0
if young > 0 then
  local used, max = memory_use()
  if max > 0 and used > 0.9 * max then young = 0 end
end
local all_young = young > 0 and (added_ms(KEYS[1], entry, now) or 0) >= now - young
if unlimited and (all_young or not done) then return { 'ok', 0, 0, '', word, not done and 1 or nil } end
local have, keep, pin = {}, nil, ''
for _, g in ipairs(redis.call('XINFO', 'GROUPS', KEYS[1])) do
  local r = {}
  for k = 1, #g, 2 do r[g[k]] = g[k + 1] end
  have[r.name] = true
  local low
  if r.pending > 0 then low = redis.call('XPENDING', KEYS[1], r.name)[2]
  else                                                -- the next possible one
    local m, s = string.match(r['last-delivered-id'], '^(%d+)%-(%d+)$')
    if s == '18446744073709551615' then low = string.format('%.0f', m + 1) .. '-0' else low = m .. '-' .. string.format('%.0f', s + 1) end
  end
  if not keep or key(low) < key(keep) then keep, pin = low, r.name end
end
local missing = {}
local reg = redis.call('HGETALL', KEYS[2])
for i = 1, #reg, 2 do if not have[reg[i]] and not string.find(reg[i + 1], ' gone ') then missing[#missing + 1] = reg[i] end end
if #missing > 0 then return { 'missing', missing } end
local L, len, gone, lost = tonumber(ARGV[4]), most >= 0 and redis.call('XLEN', KEYS[1]), 0, 0
local older = age >= 0 and last_older(KEYS[1], now - age, now)
local floor = older and id_after(older) or age >= 0 and string.format('%.0f', now - age) .. '-0'
local old = floor and head and head < key(floor)
local capped = old or most >= 0 and len > most
if done and keep and head then
  local low, oldest = keep, string.format('%.0f', now - young) .. '-0'
  if young > 0 and not capped and key(oldest) < key(keep) then
    local last = last_before(KEYS[1], now - young, now, true)
    oldest = last and id_after(last) or oldest
    if key(oldest) < key(keep) then low = oldest end
  end
  gone = xtrim(KEYS[1], 'MINID', '~', low, 'LIMIT', L)
end
if capped and gone * 2 < L then                       -- caps come after everything that is done with
  local next = keep and redis.call('XRANGE', KEYS[1], keep, '+', 'COUNT', 1)[1]
  next = next and key(next[1])                        -- the oldest that somebody has not done with
  local late = old and next and next < key(floor)
  if late and not done then gone = gone + xtrim(KEYS[1], 'MINID', '~', keep, 'LIMIT', L) end
  local spare = 0                                     -- done with, and there because the server trims whole nodes
  if next and (done or late) then spare = #redis.call('XRANGE', KEYS[1], '-', '(' .. keep, 'COUNT', 1000) end
  local function cut(...)
    local n = xtrim(KEYS[1], ...)
    gone = gone + n
    local f = first()
    if next and n > 0 and (not f or f > next) then lost = lost + n - math.min(n, spare) end
    spare = math.max(0, spare - n)
    return n
  end
  if old then cut('MINID', '~', floor, 'LIMIT', L) end
  len = redis.call('XLEN', KEYS[1])
  while most >= 0 and len > most and gone * 2 < L do len = len - cut('MAXLEN', math.max(most, len - 100)) end
end
if full and gone > 0 then                             -- producers may refill the server before the next script runs
  local used, max = memory_use()
  if used < max then reset_overdraft() end
end
return { 'ok', gone, lost, lost > 0 and pin or '', word, not head and 1 or nil }
