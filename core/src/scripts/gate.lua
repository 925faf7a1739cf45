-- Reads and records which partitions of this store an ordered group has opened, and which stores it need not wait for.
-- KEYS: the group's lease state, the roster.
-- ARGV: '+' and a partition to record it as open, a partition to ask for it, or '?' and a store id.
-- Reply: {word, 1 if the partition is open or the store was drained, ...} for each question.
local out = {}
local has_lease = redis.call('PEXPIRE', KEYS[1], 604800000) == 1 -- lets the writes through when memory is full
for _, word in ipairs(ARGV) do
  local sign, rest = string.sub(word, 1, 1), string.sub(word, 2)
  if sign == '?' then
    out[#out + 1] = word
    out[#out + 1] = string.find(redis.call('HGET', KEYS[2], rest) or '', '^%d+ drained ') and 1 or 0
  elseif sign ~= '+' then
    out[#out + 1] = word
    out[#out + 1] = redis.call('HEXISTS', KEYS[1], 'open ' .. word)
  elseif has_lease then
    redis.call('HSET', KEYS[1], 'open ' .. rest, 1)
  end
end
return out
