-- KEYS: a stream. ARGV: a time, then the purpose, which decides about doubtful entries: see `Cut` in times.rs.
-- Returns the id of the last entry before that time, or nil if the ids tell which entries those are.
local ms, now = tonumber(ARGV[1]), now_ms()
if ARGV[2] == 'age' then return last_older(KEYS[1], ms, now) end
return last_before(KEYS[1], ms, now, ARGV[2] == 'acked' or ARGV[2] == 'position' and is_recent(ms, now))
