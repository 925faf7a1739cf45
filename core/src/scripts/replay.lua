-- Moves dead letters back to a retry stream or a partition.
-- KEYS: the dead letters, the destination. ARGV: the group or '' for any, the partition, then the ids of dead letters,
-- and optionally 'run FIRST', from which their new runs are numbered.
-- Reply: for each dead letter its new entry id, 'gone', or 'other' if it is from another group or partition.
-- A dead letter of the Java layout names neither. Needs lib/payload.lua.
local JAVA = { originalTopic = true, partitionId = true, originalMessageId = true }      -- added after `dead-group`
redis.call('XDEL', KEYS[1], '0-0')                  -- a write that memory pressure does not refuse: a replay moves, it does not add
local out, first = {}, string.match(ARGV[#ARGV], '^run (%d+)$')
for i = 3, first and #ARGV - 1 or #ARGV do
  local e = redis.call('XRANGE', KEYS[1], ARGV[i], ARGV[i])[1]
  if not e then out[#out + 1] = 'gone'
  else
    local b, from, part, origin, sent, has_id = { 'attempt', '1' }, '', '', nil, 0, false
    for k = 1, #e[2], 2 do
      local f, v = e[2][k], e[2][k + 1]
      has_id = has_id or f == 'id'
      if f == 'flota-run' then sent = tonumber(string.match(v, '^%d+$') or 0) end
      if f == 'dead-group' then from = v elseif f == 'dead-partition' then part = v elseif f == 'dead-origin' then origin = v
      elseif f ~= 'attempt' and f ~= 'expires' and string.sub(f, 1, 5) ~= 'dead-' and not (from ~= '' and JAVA[f]) then b[#b + 1] = f; b[#b + 1] = v end
    end
    if (part ~= '' and part ~= ARGV[2]) or (ARGV[1] ~= '' and from ~= ARGV[1]) then out[#out + 1] = 'other'
    else
      if first and has_id and ARGV[1] ~= '' then
        b[#b + 1] = 'dead-replay'; b[#b + 1] = string.format('%.0f', math.max(first + i - 3, sent + 1))
      end
      if ARGV[1] ~= '' then inline_payload(KEYS[1], b) end
      if origin then b[#b + 1] = 'origin'; b[#b + 1] = origin end
      if ARGV[1] ~= '' and redis.call('EXISTS', KEYS[2]) == 0 then redis.call('XGROUP', 'CREATE', KEYS[2], ARGV[1], '0', 'MKSTREAM') end
      out[#out + 1] = redis.call('XADD', KEYS[2], '*', unpack(b))
      redis.call('XDEL', KEYS[1], ARGV[i])
    end
  end
end
return out
