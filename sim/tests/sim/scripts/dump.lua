-- Returns all data, as one list of words for each value, element, lifetime, group, consumer and pending entry.
local lines = {}
local function add(...)
  local words = { ... }
  for i, word in ipairs(words) do
    if type(word) == 'number' then words[i] = string.format('%.17g', word) end
  end
  lines[#lines + 1] = words
end

local function by_name(list)
  local values = {}
  for k = 1, #list, 2 do values[list[k]] = list[k + 1] end
  return values
end

local function add_stream(key)
  add(key, 'stream')
  for _, entry in ipairs(redis.call('XRANGE', key, '-', '+')) do add(key, entry[1], unpack(entry[2])) end
  for _, info in ipairs(redis.call('XINFO', 'GROUPS', key)) do
    local group = by_name(info)
    add(key, 'group', group.name, 'at', group['last-delivered-id'])
    for _, consumer in ipairs(redis.call('XINFO', 'CONSUMERS', key, group.name)) do
      add(key, 'consumer', group.name, by_name(consumer).name)
    end
    for _, p in ipairs(redis.call('XPENDING', key, group.name, '-', '+', 100000)) do
      add(key, 'pending', group.name, p[1], p[2], 'deliveries', p[4], 'idle', p[3])
    end
  end
end

for _, key in ipairs(redis.call('KEYS', '*')) do
  local kind, ttl = redis.call('TYPE', key).ok, redis.call('PTTL', key)
  if ttl >= 0 then add(key, 'ttl', ttl) end
  if kind == 'string' then
    add(key, redis.call('GET', key))
  elseif kind == 'list' then
    add(key, 'list', unpack(redis.call('LRANGE', key, 0, -1)))
  elseif kind == 'set' then
    for _, member in ipairs(redis.call('SMEMBERS', key)) do add(key, 'member', member) end
  elseif kind == 'hash' then
    for field, value in pairs(by_name(redis.call('HGETALL', key))) do add(key, field, value) end
  elseif kind == 'zset' then
    local scores = by_name(redis.call('ZRANGE', key, 0, -1, 'WITHSCORES'))
    -- Versions print the same score with different digits.
    for member, score in pairs(scores) do add(key, member, 'score', tonumber(score)) end
  else
    add_stream(key)
  end
end
return lines
