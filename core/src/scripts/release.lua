-- Assigns pending entries to `@free`, and marks their stream in the turn record.
-- KEYS: the stream, the group's owners, its turn record.
-- ARGV: group, consumer, partition, lease token or ''; for each entry its id and how many of its deliveries count,
-- which a space and the rest of a retry's delay in ms may follow; the stream's number.
-- Such an entry gets an idle time of 10^12 ms less that delay, from which claim.lua learns when it is due.
-- Reply: the number of entries released, or -1 if the lease is lost.
if ARGV[4] ~= '' and redis.call('HGET', KEYS[2], ARGV[3]) ~= ARGV[4] .. ' ' .. ARGV[2] then return -1 end
local n = 0
for i = 5, #ARGV - 1, 2 do
  local p = redis.call('XPENDING', KEYS[1], ARGV[1], ARGV[i], ARGV[i], 1)[1]
  if p and p[2] == ARGV[2] then
    local count, delay = string.match(ARGV[i + 1], '^(%d+) (%d+)$')
    local idle = delay and string.format('%.0f', 1e12 - math.min(tonumber(delay), 1e11)) or '0'
    redis.call('XCLAIM', KEYS[1], ARGV[1], '@free', 0, ARGV[i], 'IDLE', idle, 'RETRYCOUNT', count or ARGV[i + 1], 'JUSTID')
    n = n + 1
  end
end
local record = n > 0 and KEYS[3] and (redis.pcall('GET', KEYS[3]) or '')
if type(record) == 'string' then                    -- without a mark, the next claim scan finds the entries
  local t = redis.call('TIME')
  local now = t[1] * 1000 + math.floor(t[2] / 1000)
  local turn, marks = split_turn_record(record, now, ARGV[#ARGV])
  redis.pcall('SET', KEYS[3], string.format('%s%s|%s:%.0f.%s', turn, marks, ARGV[#ARGV], now, ARGV[5]), 'PX', 10000)
end
return n
