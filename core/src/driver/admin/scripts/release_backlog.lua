-- Gives the entries that a drain took but did not move back to the consumers, with their delivery counts unchanged.
-- KEYS: a partition or a retry stream. ARGV: the drain's consumer name, then the groups. Reply: 1.
for i = 2, #ARGV do
  local held = redis.pcall('XPENDING', KEYS[1], ARGV[i], '-', '+', 1000, ARGV[1]) -- the group may have been deleted
  if not held.err then
    for _, entry in ipairs(held) do
      redis.call('XCLAIM', KEYS[1], ARGV[i], '@free', 0, entry[1], 'RETRYCOUNT', entry[4], 'JUSTID')
    end
    if #held < 1000 then delete_consumer(KEYS[1], ARGV[i], ARGV[1]) end
  end
end
return 1
