-- Copies pending entries to their retry bucket, and acknowledges them.
-- KEYS: the stream; the bucket's items, bodies and index; the group's owners.
-- ARGV: group, consumer, partition, lease token or '', the number of entries. Then for each entry: id, delay in ms, the
-- number of its next attempt, 1 if it is from the retry stream, and a count of fallback fields, which follow.
-- Then, optionally, the error of each entry, or '' to keep its last one.
-- Reply: for each entry its due time, 'gone' or 'lost'; or {'fenced'} or {'oom'}.
if ARGV[4] ~= '' and redis.call('HGET', KEYS[5], ARGV[3]) ~= ARGV[4] .. ' ' .. ARGV[2] then return { 'fenced' } end
-- A pending entry blocks trimming, so refusing its copy could keep the server full for ever.
local full = is_full()
if not full then reset_overdraft() elseif not open_overdraft('retry', 1048576) then return { 'oom' } end
local t = redis.call('TIME')
local now = t[1] * 1000 + math.floor(t[2] / 1000)
local out, a, errors = {}, 6, 5
for _ = 1, tonumber(ARGV[5]) do errors = errors + 5 + ARGV[errors + 5] end
for i = 1, tonumber(ARGV[5]) do
  local id, delay, attempt, tag, nf = ARGV[a], tonumber(ARGV[a + 1]), ARGV[a + 2], ARGV[a + 3], tonumber(ARGV[a + 4])
  local p = redis.call('XPENDING', KEYS[1], ARGV[1], id, id, 1)[1]
  if not p or p[2] ~= ARGV[2] then out[i] = 'gone'
  else
    local e = redis.call('XRANGE', KEYS[1], id, id)[1]
    local f = escape_foreign(KEYS[1], e and e[2])
    if not f and nf > 0 then f = {}; for k = 1, nf do f[k] = ARGV[a + 4 + k] end end
    if not f then redis.call('XACK', KEYS[1], ARGV[1], id); out[i] = 'lost'
    else
      local body, origin, is_numbered = {}, id, attempt ~= '1'      -- `attempt 1` marks a replay
      -- Released consumers ignore `dead-` fields. They also copy them, so the attempt tells whether the error is the last.
      local failure = (ARGV[errors + i] or '') ~= '' and attempt .. ' ' .. ARGV[2] .. ' ' .. ARGV[errors + i]
      for k = 1, #f, 2 do
        if f[k] == 'origin' then origin = f[k + 1]
        elseif f[k] == 'dead-last-error' then failure = failure or f[k + 1]
        elseif f[k] == 'attempt' then is_numbered = is_numbered or tag == '1'
        else body[#body + 1] = f[k]; body[#body + 1] = f[k + 1] end
      end
      if failure then body[#body + 1] = 'dead-last-error'; body[#body + 1] = failure end
      if is_numbered then body[#body + 1] = 'attempt'; body[#body + 1] = attempt end
      body[#body + 1] = 'origin'; body[#body + 1] = origin
      local item, due = tag .. ':' .. id, string.format('%.0f', now + delay)
      local packed = cmsgpack.pack(fold(body))
      local r = redis.pcall('HSET', KEYS[3], item, packed)
      if type(r) == 'table' then return r end
      if full then charge_overdraft('retry', #packed + 200) end
      redis.call('ZADD', KEYS[2], next_score(KEYS[2], now + delay), item)
      redis.call('ZADD', KEYS[4], 'LT', due, ARGV[3])
      redis.call('XACK', KEYS[1], ARGV[1], id)
      out[i] = due
    end
  end
  a = a + 5 + nf
end
return out
