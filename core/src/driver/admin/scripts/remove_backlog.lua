-- Removes entries whose copies are stored on another broker.
-- KEYS: a stream. ARGV: 1 to delete the entries, the number of groups that acknowledge them, the groups, then the ids.
-- Reply: 1.
local first_id = 3 + tonumber(ARGV[2])
for i = 3, first_id - 1 do redis.call('XACK', KEYS[1], ARGV[i], unpack(ARGV, first_id)) end
if ARGV[1] == '1' then xdel(KEYS[1], { unpack(ARGV, first_id) }) end
return 1
