-- Lists the largest tenant queues of an index.
-- KEYS: the start of the names of the group's tenant keys, partition 0.
-- ARGV: topic, group, the index, the most tenants, and the most whose age is read.
-- Reply: {{name, entries, 1 if it waits for a limit, the age of its next message in ms or -1}...}.
local base, now, tenants, bytes = KEYS[1] .. ':' .. ARGV[3] .. ':', now_ms(), {}, 0
if redis.call('EXISTS', base .. 'state') == 0 then return tenants end
local sizes = redis.call('ZRANGE', base .. 'sizes', 0, ARGV[4] - 1, 'REV', 'WITHSCORES')
for i = 1, #sizes, 2 do
  local name, age = sizes[i], -1
  local _, stream, ids = queue_head(base .. 'queues', name)
  local key, id = stream_key(stream or 0), string.match(ids or '', '%S+')
  local entry = id and #tenants < tonumber(ARGV[5]) and bytes < 1048576 and redis.call('XRANGE', key, id, id)[1]
  if entry then
    for _, word in ipairs(entry[2]) do bytes = bytes + #word end
    age = math.max(0, now - (id_ms(field_of(entry[2], 'origin') or '') or stored_ms(key, entry, now) or now))
  end
  -- A throttled tenant is refused again soon after each wait.
  local wait_end = tonumber(redis.call('HGET', base .. 'state', 'throttled:' .. name)) or 0
  tenants[#tenants + 1] = { name, tonumber(sizes[i + 1]), now < wait_end / 1000 + 2000 and 1 or 0, age }
end
return tenants
