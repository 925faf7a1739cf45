-- Finds the runs that are cancelled.
-- KEYS: the topic's cancel marks. ARGV: group, and one text with "ID RUN " for each job.
-- Reply: as that of track.lua.
local reply = { 0 }
if redis.call('EXISTS', KEYS[1]) == 0 then return reply end
local t = redis.call('TIME')
local now = t[1] * 1000 + math.floor(t[2] / 1000)
local job = 0
for id, run in string.gmatch(ARGV[2], '(%S+) (%d+) ') do
  job = job + 1
  if is_cancelled(KEYS[1], id, run, ARGV[1], now) then reply[#reply + 1] = job end
end
return reply
