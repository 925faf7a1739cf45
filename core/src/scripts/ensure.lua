-- Registers a topic and its groups, and creates the groups on the given streams.
-- KEYS: the meta key, the group registry, then the streams.
-- ARGV: the partition count and its version, pairs of a group and its registry entry, and 'more' if more streams follow.
-- Reply: {partition count, groups created, registry, version of the count, draining, time, the last id's time if ahead}.
redis.call('PERSIST', KEYS[1])
local m = redis.call('HMGET', KEYS[1], 'partitions', 'version', 'partitionCount')
local have, version = tonumber(m[1] or 0) or 0, tonumber(m[2] or 1) or 1
local java = math.min(tonumber(string.match(m[3] or '', '^%d+$') or 0), 1000)
if java > have then                                    -- the Java layout's count; a larger one is a growth
  have, version = java, have > 0 and version + 1 or 1
  redis.call('HSET', KEYS[1], 'partitions', have, 'version', version)
end
local want, its = tonumber(ARGV[1]), tonumber(ARGV[2])
if want > 0 and (have == 0 or its > version or (its == version and its > 1 and want > have)) then
  have, version = math.max(have, want), its
  redis.call('HSET', KEYS[1], 'partitions', have, 'version', version)
end
local function read(x)
  local v, state, start, turns = string.match(x or '', '^(%d+) (%a+) (%S+) ?(%d*)$')
  if not v then return 0, 0 end
  return v * 2 + (state == 'live' and 1 or 0), tonumber(turns) or 0, v .. ' ' .. state .. ' ' .. start
end
local all, at, anew, made = redis.call('HGETALL', KEYS[2]), {}, {}, 0
for i = 1, #all, 2 do at[all[i]] = i end
local last = #ARGV % 2 == 0                            -- a word more: the same is said of more streams
for i = 3, #ARGV - 1, 2 do
  local g, j = ARGV[i], at[ARGV[i]] or #all + 1
  local was, turned, old = read(all[j + 1])
  local is, turns, new = read(ARGV[i + 1])
  local later = is > was
  new, turns = later and new or old, math.max(turned, turns)
  if new and turns > 0 then new = new .. ' ' .. string.format('%.0f', turns) end
  if new and new ~= all[j + 1] then
    anew[g] = later and was > 0
    if last or not anew[g] then redis.call('HSET', KEYS[2], g, new) end
    at[g], all[j], all[j + 1] = j, g, new
  end
end
local adopted = string.match(KEYS[1], 'streaming:mq:topic:(@[^:]+):meta$')
local marker = adopted and namespace() .. 'stream:topic:' .. adopted .. ':p:0'       -- SCAN finds the topic by it
if marker and redis.call('EXISTS', marker) == 0 then redis.call('XADD', marker, 'MAXLEN', 0, '*', 'adopted', 1) end
local now, ahead, budget = now_ms(), 0, 262144
local all_exist = #KEYS > 2 and redis.call('EXISTS', unpack(KEYS, 3)) == #KEYS - 2
for k = 3, #KEYS do
  if budget > 0 then
    local ms, bytes = ahead_ms(KEYS[k], now, all_exist)
    ahead, budget = math.max(ahead, ms or 0), budget - bytes
  end
  local known = {}
  if all_exist or redis.call('EXISTS', KEYS[k]) == 1 then
    for _, g in ipairs(redis.call('XINFO', 'GROUPS', KEYS[k])) do
      for j = 1, #g, 2 do if g[j] == 'name' then known[g[j + 1]] = true end end
    end
  end
  for i = 1, #all, 2 do
    local g, state, start = all[i], string.match(all[i + 1], '^%d+ (%a+) (%S+)')
    if known[g] and (state == 'gone' or anew[g]) then redis.call('XGROUP', 'DESTROY', KEYS[k], g); known[g] = nil end
    if state == 'live' and not known[g] then
      -- what comes next may lie before a start that is by another clock, or by this one before it was set back
      if start ~= '0' and #redis.call('XRANGE', KEYS[k], start, '+', 'COUNT', 1) == 0 then start = '$' end
      local ms = id_ms(start) and id_ms(id_after(start))
      start = ms and last_before(KEYS[k], ms, now, is_recent(ms, now)) or start
      redis.call('XGROUP', 'CREATE', KEYS[k], g, start, 'MKSTREAM'); made = made + 1
    end
  end
end
return { have, made, all, version, redis.call('EXISTS', namespace() .. 'streaming:mq:draining'), now, ahead > 0 and ahead or nil }
