-- Records that schedulers run, without writing their records.
-- KEYS: the index of schedules.
-- ARGV: for each schedule, its name in the index, a space and its identity.
-- Reply: how many members the index lacked.
local t = redis.call('TIME')
local now, members = string.format('%.0f', t[1] * 1000 + math.floor(t[2] / 1000)), {}
for i, schedule in ipairs(ARGV) do
  members[4 * i - 3], members[4 * i - 2] = now, string.match(schedule, '^%S*')
  members[4 * i - 1], members[4 * i] = now, schedule
end
redis.call('ZREM', KEYS[1], '') -- a full server accepts this write, and then the others
local added = redis.call('ZADD', KEYS[1], unpack(members))
if added > 0 then redis.call('PEXPIRE', KEYS[1], 30 * 86400000) end -- otherwise recur.lua renews it
return added
