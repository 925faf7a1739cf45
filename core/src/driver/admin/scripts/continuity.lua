-- Reads the announcer's serial, and raises it if asked to or if it is missing.
-- KEYS: the serial. ARGV: 'raise' or 'read'. Reply: the serial before this call, or 0.
local action, serial = ARGV[1], tonumber(redis.call('GET', KEYS[1])) or 0
if serial == 0 or action == 'raise' then
  redis.call('PERSIST', KEYS[1]) -- a full server accepts this write, and then the next
  redis.call('SET', KEYS[1], serial + 1)
end
return serial
