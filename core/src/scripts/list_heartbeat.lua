-- list_heartbeat
-- Renews or deletes a consumer's registry entry, adopts the entries of dead consumers, and grants the turn.
-- KEYS: the registry. ARGV: the consumer's id; its messages in flight; 'connect', 'renew' or 'leave'; '1' if it has requeued the
-- leases of the entries that it adopted.
-- Reply: with the turn or an adoption, 1 if it adopted an entry, the scan cursor, and the messages that other consumers hold.
-- Otherwise the time, for a new entry or a routine renewal, or else nil.
local key, me, event = KEYS[1], ARGV[1], ARGV[3]
local t = redis.call('TIME')
local now = t[1] * 1000 + math.floor(t[2] / 1000)
local function after(ms) return string.format('%.0f', now + ms) end
local function read(value)
  local deadline, held, adopter = string.match(value or '', '^(%d+) (%d+) ?(.*)$')
  return tonumber(deadline), tonumber(held), adopter
end
local mine, turn, cursor, rescan = unpack(redis.call('HMGET', key, me, 'turn', 'cursor', 'rescan'))
local finished, adopted, others = ARGV[4] == '1', 0, 0
turn, cursor = tonumber(turn) or 0, cursor or '0'
local has_turn = turn <= now or turn > now + 9500   -- the clock may have been set back
local entry = after(30000) .. ' ' .. ARGV[2]
local is_routine = event == 'renew' and not has_turn and not finished and (read(mine) or 0) > now
if is_routine and type(redis.pcall('HSET', key, me, entry)) == 'number' then return now end
redis.call('PERSIST', key)                          -- after this write, full memory does not refuse the others
if has_turn or finished or event == 'connect' then
  local all, live = redis.call('HGETALL', key), {}
  for i = 1, #all, 2 do live[all[i]] = (read(all[i + 1]) or 0) > now end
  for i = 1, #all, 2 do
    local id, deadline, held, adopter = all[i], read(all[i + 1])
    if deadline and id ~= me then
      if adopter == me and finished then
        redis.call('HDEL', key, id)
        if id == 'rescan' then rescan = false end
      else
        others = others + held
        local is_free = adopter == '' and not live[id] or adopter ~= '' and adopter ~= me and not live[adopter]
        if event ~= 'leave' and (is_free or adopter == me and event == 'connect') then
          redis.call('HSET', key, id, '0 ' .. held .. ' ' .. me)
          if id == 'rescan' then rescan = false end
          adopted = 1
        end
      end
    end
  end
end
if event == 'leave' then
  redis.call('HDEL', key, me, 'turn')
  redis.call('SET', key .. ':left', '', 'PX', 900000) -- tells monitors that the queue may be between two deploys
  if cursor == '0' then redis.call('HDEL', key, 'cursor') end
else
  redis.call('HSET', key, me, entry)
  if has_turn then redis.call('HSET', key, 'turn', after(9500)) end
  -- A consumer that returns may have lost track of leases. The delay lets all that return share one scan.
  if mine and (event == 'connect' or (read(mine) or 0) <= now) and select(3, read(rescan)) ~= '' then
    redis.call('HSET', key, 'rescan', after(5000) .. ' 0')
  end
end
redis.call('PEXPIRE', key, 604800000)
if event == 'leave' then return false end
if not has_turn and adopted == 0 then return not mine and now end
return { adopted, cursor, others }
