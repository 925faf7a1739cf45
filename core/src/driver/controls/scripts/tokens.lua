-- Grants tokens of a rate limit, and gives refused starts places in a line. A place is only advice on when to return.
-- KEYS: the limit's tokens.
-- ARGV: the interval between tokens, tokens wanted, how early a token may be granted, the most places to give, how long
-- the line may be, and spare tokens wanted. For a tenant's rate, the name of each message's tenant queue follows: a
-- queue has one place however often it asks. Times are in microseconds.
-- Reply: {tokens granted, spare tokens granted, the time until the first place or until that of each refused message,
-- the new time of the next token}.
local t = redis.call('TIME')
local now = t[1] * 1000000 + t[2]
local interval, wanted, early = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
local state = redis.call('HMGET', KEYS[1], 'next', 'line', 'interval', 'queued')
local due, line = tonumber(state[1]) or 0, tonumber(state[2]) or 0
if due < now - 2000000 or state[3] ~= ARGV[1] then line = 0 end -- the line was abandoned, or made for another rate
due = math.min(math.max(due, now), now + early + interval)      -- the upper bound corrects a lower rate or a clock step
local granted = math.max(0, math.min(wanted, math.floor((now + early - due) / interval) + 1))
due = due + granted * interval
local spare = math.max(0, math.min(tonumber(ARGV[6]), math.floor((now + early / 2 - due) / interval)))
due = due + spare * interval
local place, places = math.max(line, due), math.min(wanted - granted, tonumber(ARGV[4]))
if places > 0 then
  if place > due + ARGV[5] then place = due end
  line = place + places * interval
end
local stored = string.format('%.2f', due)
local queued = tonumber(state[4]) or 0
if state[4] and state[3] ~= ARGV[1] then queued = 0 * redis.call('PEXPIRE', KEYS[1], 0) end
set_even_if_full(KEYS[1], 'next', stored, 'line', string.format('%.0f', line), 'interval', ARGV[1])
local function wait_for(time) return math.max(0, math.ceil(time - early - now)) end
local reply = { granted, spare, not ARGV[7] and wait_for(place) or nil }
for i = 7, #ARGV do
  if i - 6 > granted then
    -- A queue may have got its token early, or may never return. Neither leaves a lasting gap in the line.
    local latest = due + math.max(0, redis.call('HLEN', KEYS[1]) - 4) * interval
    local kept = tonumber(redis.call('HGET', KEYS[1], ARGV[i]))
    place = math.max(due, math.min(kept or queued, latest))
    if not kept then
      queued = place + interval
      redis.call('HSET', KEYS[1], ARGV[i], string.format('%.0f', place), 'queued', string.format('%.0f', queued))
    end
    reply[#reply + 1] = wait_for(place)
  elseif queued > 0 then
    redis.call('HDEL', KEYS[1], ARGV[i])
  end
end
redis.call('PEXPIRE', KEYS[1], string.format('%.0f', (math.max(line, due, queued) - now) / 1000 + 2000))
reply[#reply + 1] = stored
return reply
