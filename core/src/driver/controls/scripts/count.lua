-- Sets the delivery counts of entries that are pending under a consumer.
-- KEYS: the stream.
-- ARGV: group, consumer, then the id and the count of each entry, in the order of the ids.
-- Reply: 1.
local is_own, by_count, counts = ownership(KEYS[1], ARGV[1], ARGV[2], ARGV[3], ARGV[#ARGV - 1], #ARGV), {}, {}
for i = 3, #ARGV, 2 do
  local id, count = ARGV[i], ARGV[i + 1]
  if is_own(id) then
    if not by_count[count] then by_count[count], counts[#counts + 1] = {}, count end
    table.insert(by_count[count], id)
  end
end
for _, count in ipairs(counts) do
  local words = by_count[count]
  for _, word in ipairs({ 'RETRYCOUNT', count, 'JUSTID' }) do words[#words + 1] = word end
  redis.call('XCLAIM', KEYS[1], ARGV[1], ARGV[2], 0, unpack(words))
end
return 1
