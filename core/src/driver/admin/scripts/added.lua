-- KEYS: streams. Returns the number of entries ever added to them, or -1 if the server does not count (before Redis 7.0).
-- XINFO STREAM also returns two whole entries, which this script keeps off the network.
local added = 0
for _, key in ipairs(KEYS) do
  if redis.call('TYPE', key).ok == 'stream' then
    local info, count = redis.call('XINFO', 'STREAM', key), nil
    for i = 1, #info, 2 do
      if info[i] == 'entries-added' then count = info[i + 1] end
    end
    if not count then return -1 end
    added = added + count
  end
end
return added
