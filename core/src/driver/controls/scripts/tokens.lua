-- Grants tokens of a rate limit, and gives refused starts places in a line. A place is only advice on when to return.
-- KEYS: the limit's tokens.
-- ARGV: the interval between tokens, tokens wanted, how early a token may be granted, the most places to give, how long
-- the line may be or 0, and spare tokens wanted. Times are in microseconds.
-- Reply: {tokens granted, time until the first place, spare tokens granted, the new time of the next token}.
local t = redis.call('TIME')
local now = t[1] * 1000000 + t[2]
local interval, wanted, early = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
local state = redis.call('HMGET', KEYS[1], 'next', 'line', 'interval')
local due, line = tonumber(state[1]) or 0, tonumber(state[2]) or 0
if due < now - 2000000 or state[3] ~= ARGV[1] then line = 0 end -- the line was abandoned, or made for another rate
due = math.min(math.max(due, now), now + early + interval)      -- the upper bound corrects a lower rate or a clock step
local granted = math.max(0, math.min(wanted, math.floor((now + early - due) / interval) + 1))
due = due + granted * interval
local spare = math.max(0, math.min(tonumber(ARGV[6]), math.floor((now + early / 2 - due) / interval)))
due = due + spare * interval
local place, places = math.max(line, due), math.min(wanted - granted, tonumber(ARGV[4]))
if places > 0 then
  if ARGV[5] ~= '0' and place > due + ARGV[5] then place = due end
  line = place + places * interval
end
local stored = string.format('%.2f', due)
redis.call('HDEL', KEYS[1], '') -- a full server accepts this write, and then the others
redis.call('HSET', KEYS[1], 'next', stored, 'line', string.format('%.0f', line), 'interval', ARGV[1])
redis.call('PEXPIRE', KEYS[1], string.format('%.0f', (math.max(line, due) - now) / 1000 + 2000))
return { granted, math.max(0, math.ceil(place - early - now)), spare, stored }
