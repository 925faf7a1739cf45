-- Finds the jobs that have a cancel mark.
-- KEYS: the topic's cancel marks. ARGV: group, then the id of each job.
-- Reply: as that of track.lua.
local reply = { 0 }
if redis.call('EXISTS', KEYS[1]) == 0 then return reply end
local t = redis.call('TIME')
local now = t[1] * 1000 + math.floor(t[2] / 1000)
local function is_marked(member) return (tonumber(redis.call('ZSCORE', KEYS[1], member)) or 0) > now end
for job = 1, #ARGV - 1 do
  if is_marked(ARGV[job + 1]) or is_marked(ARGV[job + 1] .. ':' .. ARGV[1]) then reply[#reply + 1] = job end
end
return reply
