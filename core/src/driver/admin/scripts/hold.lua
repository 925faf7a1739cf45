-- Holds an exclusive group on this broker, or releases it. A hold adds one placeholder member for each partition. The
-- placeholders rank first, so the tick of every release gives the real members a share of zero.
-- KEYS: the group's lease state, owners, members and ranks, and the topic's meta key.
-- ARGV: the store id of the draining broker, the lifetime in milliseconds or 0 to release, the least partition count.
-- Reply: {1 if an owner has not ticked since the hold began, 1 if another drain holds the group, {owned partitions}}.
local name, ttl, KEEP = '@hold ' .. ARGV[1] .. ' ', tonumber(ARGV[2]), 604800000
local t = redis.call('TIME')
local now = t[1] * 1000 + math.floor(t[2] / 1000)
local function n(x) return tonumber(x or 0) or 0 end
local function notify()
  local gen = math.max(n(redis.call('HGET', KEYS[1], 'gen')) + 1, t[1] * 1000000 + t[2])
  redis.call('HSET', KEYS[1], 'gen', string.format('%.0f', gen))
  for _, i in ipairs({ 1, 3, 4 }) do redis.call('PEXPIRE', KEYS[i], KEEP) end
end
redis.call('PEXPIRE', KEYS[1], KEEP) -- lets the writes through when memory is full

local own, is_shared = {}, 0
for _, member in ipairs(redis.call('ZRANGEBYSCORE', KEYS[4], -1, -1)) do
  if string.sub(member, 1, #name) == name then own[#own + 1] = member
  elseif is_shared == 0 and n(redis.call('ZSCORE', KEYS[3], member)) >= now then is_shared = 1 end
end
if ttl == 0 then
  for _, member in ipairs(own) do redis.call('ZREM', KEYS[3], member); redis.call('ZREM', KEYS[4], member) end
  if own[1] then notify() end
  return { 0, is_shared, {} }
end

local count = math.max(n(redis.call('HGET', KEYS[5], 'partitions')), n(redis.call('HGET', KEYS[1], 'parts')))
count = math.min(math.floor(math.max(count, n(ARGV[3]), #own)), 1000)
local is_new = #own < count
if is_new or n(redis.call('ZSCORE', KEYS[3], name .. 1)) < now + ttl - 5000 then
  for i = 1, count do
    redis.call('ZADD', KEYS[3], string.format('%.0f', now + ttl), name .. i)
    redis.call('ZADD', KEYS[4], -1, name .. i)
  end
end
if is_new then notify() end

-- Half a millisecond marks an owner's deadline until its next tick replaces it.
local owned, is_unheard, owners = {}, 0, redis.call('HGETALL', KEYS[2])
for i = 1, #owners, 2 do
  local member = string.match(owners[i + 1], '^%d+ (.*)$') or ''
  local deadline = n(redis.call('ZSCORE', KEYS[3], member))
  if deadline >= now then
    if is_new then redis.call('ZADD', KEYS[3], string.format('%.0f.5', math.floor(deadline)), member) end
    if is_new or deadline % 1 > 0 then is_unheard = 1 end
    owned[#owned + 1] = tonumber(owners[i])
  end
end
table.sort(owned)
return { is_unheard, is_shared, owned }
