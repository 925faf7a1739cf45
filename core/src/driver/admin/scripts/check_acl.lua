-- ARGV: command lines. Returns 1 for each that the user may run, else 0, and runs none. Returns {} before Redis 7.0.
local out = {}
if not rawget(redis, 'acl_check_cmd') then return out end
for i, line in ipairs(ARGV) do
  local words = {}
  for word in string.gmatch(line, '%S+') do words[#words + 1] = word end
  local known, allowed = pcall(redis.acl_check_cmd, unpack(words))  -- fails for a renamed command
  out[i] = known and allowed and 1 or 0
end
return out
