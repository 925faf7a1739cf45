local mine, lost = {}, {}
local is_own = ARGV[3] and ownership(KEYS[1], ARGV[1], ARGV[2], ARGV[3], ARGV[#ARGV], 2 * #ARGV)
for i = 3, #ARGV do
  if is_own(ARGV[i]) then mine[#mine + 1] = ARGV[i] else lost[#lost + 1] = ARGV[i] end
end
if #mine > 0 then mine[#mine + 1] = 'JUSTID'; redis.call('XCLAIM', KEYS[1], ARGV[1], ARGV[2], 0, unpack(mine)) end
return lost
