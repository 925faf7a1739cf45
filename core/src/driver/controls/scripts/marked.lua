-- Finds the runs that are cancelled. Needs lib/marks.lua.
-- KEYS: the topic's cancel marks. ARGV: group, then the id and the run of each job.
-- Reply: as that of track.lua.
local reply = { 0 }
if redis.call('EXISTS', KEYS[1]) == 0 then return reply end
local t = redis.call('TIME')
local now = t[1] * 1000 + math.floor(t[2] / 1000)
for job = 1, (#ARGV - 1) / 2 do
  if is_cancelled(KEYS[1], ARGV[2 * job], ARGV[2 * job + 1], ARGV[1], now) then reply[#reply + 1] = job end
end
return reply
