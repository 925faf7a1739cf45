-- Raises the last tick of a schedule, records that a scheduler runs, and optionally claims a tick.
-- KEYS: the schedule's record, the index of schedules.
-- ARGV: the schedule's name in the index, the last tick that is sent or skipped, the next tick after it, the tick to
-- claim or 0, the scheduler, the lifetime of a claim, that of the record, the last tick whose send has begun, and the
-- schedule's identity. Times are in ms.
-- Reply: {the last tick, the server's time, 1 if this scheduler has the claim or else 0, the last begun send}.
local t = redis.call('TIME')
local now = t[1] * 1000 + math.floor(t[2] / 1000)
local function text(ms) return string.format('%.0f', ms) end
local state = redis.call('HMGET', KEYS[1], 'last', 'claim', 'scheduler', 'until', 'sent')
local sent = math.max(tonumber(state[5]) or 0, tonumber(ARGV[8]))
local last, tick = math.max(tonumber(state[1]) or 0, tonumber(ARGV[2])), tonumber(ARGV[4])
local left = (tonumber(state[4]) or 0) - now
local is_taken = (tonumber(state[2]) or 0) > last and state[3] ~= ARGV[5] and left > 0 and left <= tonumber(ARGV[6])
local has_claim = tick > last and not is_taken
local expired = redis.call('ZRANGEBYSCORE', KEYS[2], '-inf', text(now - ARGV[7]), 'LIMIT', 0, 100)
redis.call('ZREM', KEYS[2], '', unpack(expired)) -- a full server accepts this write, and then the others
redis.call('HSET', KEYS[1], 'last', text(last), 'next', ARGV[3], 'sent', text(sent), 'schedule', ARGV[9])
if has_claim then redis.call('HSET', KEYS[1], 'claim', ARGV[4], 'scheduler', ARGV[5], 'until', text(now + ARGV[6])) end
redis.call('ZADD', KEYS[2], text(now), ARGV[1], text(now), ARGV[1] .. ' ' .. ARGV[9])
redis.call('PEXPIRE', KEYS[1], ARGV[7])
redis.call('PEXPIRE', KEYS[2], ARGV[7])
return { last, now, has_claim and 1 or 0, sent }
