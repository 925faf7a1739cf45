redis.call('XDEL', KEYS[1], '0-0')                  -- a write that memory pressure does not refuse: this one only removes
local start, most, dropped, now = id_ms(ARGV[3]), tonumber(ARGV[6]), 0, now_ms()
local function skipped(fields, id)
  local ms = stored_ms(KEYS[1], { id, fields }, now)
  if ms then return ms <= start end
  return is_recent(start, now)
end
local items = redis.call('ZRANGE', KEYS[2], ARGV[4], ARGV[4] + most - 1)
local kept, bytes, limit = 0, 0, 1048576            -- bytes read per call, from the bucket and from the stream each
for _, item in ipairs(items) do
  if bytes >= limit then break end
  local body = redis.call('HGET', KEYS[3], item) or ''
  bytes = bytes + #body
  local ok, fields = pcall(cmsgpack.unpack, body)
  if not ok or type(fields) ~= 'table' or skipped(fields, '0-0') then
    redis.call('ZREM', KEYS[2], item); redis.call('HDEL', KEYS[3], item); dropped = dropped + 1
  else kept = kept + 1 end
end
local nx = redis.call('ZRANGE', KEYS[2], 0, 0, 'WITHSCORES')
if nx[2] then redis.call('ZADD', KEYS[4], nx[2], ARGV[2]) else redis.call('ZREM', KEYS[4], ARGV[2]) end
local from, read = ARGV[5], 0
for _ = 1, most do
  if read >= limit then break end
  local e = redis.call('XRANGE', KEYS[1], from, '+', 'COUNT', 1)[1]
  if not e then from = ''; break end
  from = '(' .. e[1]
  for _, v in ipairs(e[2]) do read = read + #v end
  if skipped(e[2], e[1]) then
    pcall(redis.call, 'XACK', KEYS[1], ARGV[1], e[1])
    redis.call('XDEL', KEYS[1], e[1]); dropped = dropped + 1
  end
end
return { dropped, (#items == most or bytes >= limit) and ARGV[4] + kept or -1, from }
