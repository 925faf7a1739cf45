-- Ends the delay of a retry or a scheduled message.
-- KEYS: a bucket's items, bodies and index; the stream that its messages move to; the drain mark.
-- ARGV: the partition, the item, 1 for a retry, and the margin of a drain in ms.
-- Reply: 1, or 0 if the item has left the bucket.
local item = ARGV[2]
if not redis.call('ZSCORE', KEYS[1], item) then return 0 end
redis.call('ZREM', KEYS[1], '') -- a full server accepts this write, and then the others: a move frees memory in the end

local is_draining = redis.call('EXISTS', KEYS[5]) == 1
local ok, fields = pcall(cmsgpack.unpack, redis.call('HGET', KEYS[2], item) or '')
local is_valid = ok and type(fields) == 'table' and #fields > 0 and #fields % 2 == 0
if is_valid and not is_draining and redis.call('TYPE', KEYS[4]).ok == 'stream' then
  -- The new entry ends the blocked reads of idle consumers.
  fields = fold(fields)
  redis.call('XADD', KEYS[4], '*', unpack(ARGV[3] == '1' and fields or stamper(KEYS[4], 'stored-ms')(fields)))
  redis.call('HDEL', KEYS[2], item)
  redis.call('ZREM', KEYS[1], item)
else
  -- Consumers notice a due item sooner than a stream that another client has created. A drain may have copied the item
  -- already, and needs the margin to remove it here.
  redis.call('ZADD', KEYS[1], 'LT', string.format('%.0f', now_ms() + (is_draining and ARGV[4] or 0)), item)
end

local earliest = redis.call('ZRANGE', KEYS[1], 0, 0, 'WITHSCORES')[2]
if earliest then redis.call('ZADD', KEYS[3], earliest, ARGV[1]) else redis.call('ZREM', KEYS[3], ARGV[1]) end
return 1
