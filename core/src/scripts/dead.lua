-- Copies pending entries to the dead letters, and acknowledges them.
-- KEYS: the stream, the dead letters, the group's owners.
-- ARGV: group, consumer, partition, lease token or '', the number of entries. Then for each entry: id, reason, attempts,
-- deliveries, and a count of fallback fields, which follow.
-- Reply: for each entry the id of its dead letter, 'gone' or 'lost'; or {'fenced'} or {'oom'}.
if ARGV[4] ~= '' and redis.call('HGET', KEYS[3], ARGV[3]) ~= ARGV[4] .. ' ' .. ARGV[2] then return { 'fenced' } end
redis.call('XDEL', KEYS[2], '0-0')                  -- a write that memory pressure does not refuse: a dead letter moves, it does not add
local out, a, stamp = {}, 6, stamper(KEYS[2], 'dead-ms')
for i = 1, tonumber(ARGV[5]) do
  local id, nf = ARGV[a], tonumber(ARGV[a + 4])
  local p = redis.call('XPENDING', KEYS[1], ARGV[1], id, id, 1)[1]
  if not p or p[2] ~= ARGV[2] then out[i] = 'gone'
  else
    local e = redis.call('XRANGE', KEYS[1], id, id)[1]
    local f = escape_foreign(KEYS[1], e and e[2])
    if not f and nf > 0 then f = {}; for k = 1, nf do f[k] = ARGV[a + 4 + k] end end
    if not f then redis.call('XACK', KEYS[1], ARGV[1], id); out[i] = 'lost'
    else
      local d = dead_letter(KEYS[2], id, f, ARGV[1], ARGV[3], ARGV[a + 1], ARGV[a + 2], ARGV[a + 3])
      local r = redis.pcall('XADD', KEYS[2], '*', unpack(stamp(d)))
      if type(r) == 'table' then return string.find(r.err, 'OOM ') and { 'oom' } or r end
      out[i] = r
      redis.call('XACK', KEYS[1], ARGV[1], id)
    end
  end
  a = a + 5 + nf
end
return out
