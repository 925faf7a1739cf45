-- Deletes the separate payloads of the Java layout with their entries. Java would delete one at its first
-- acknowledgement, but other groups may still need it then. Needs lib/payload.lua.

-- Whether Java's index lists a payload of the stream's topic.
local function has_payloads(stream)
  local prefix, topic = string.match(stream, '^(.-)stream:topic:([^:]+):')
  local index = topic and prefix .. 'streaming:mq:payload:idx:'
  return index and (tonumber(redis.pcall('EXISTS', index .. topic, index .. 'dlq:' .. topic)) or 0) > 0
end

-- The ids and payload keys of the first `count` entries from `from` to `to`.
local function payloads_in(stream, from, to, count)
  local found = {}
  while count > 0 do
    local page = redis.call('XRANGE', stream, from, to, 'COUNT', math.min(count, 100))
    for _, entry in ipairs(page) do
      local key = payload_key(stream, entry[2])
      found[#found + 1], from = key and { id = entry[1], key = key } or nil, '(' .. entry[1]
    end
    count = #page == 100 and count - 100 or 0
  end
  return found
end

local function delete_payload(key)
  local start, owner = string.match(key, '^(.-streaming:mq:payload:)(.-):p:%d')
  redis.call('PEXPIRE', key, '0') -- a consumer's ACL need not allow DEL or SREM
  if not start then return end
  redis.pcall('SREM', start .. 'idx:' .. owner, key)
  redis.pcall('ZREM', start .. 'ts', key)
end

-- XTRIM with the arguments `MINID ~ ID LIMIT COUNT` or `MAXLEN LENGTH`.
local function xtrim(stream, ...)
  if not has_payloads(stream) then return redis.call('XTRIM', stream, ...) end
  local strategy, length, min_id, _, limit = ...
  local payloads = strategy == 'MINID' and payloads_in(stream, '-', min_id, limit)
    or payloads_in(stream, '-', '+', redis.call('XLEN', stream) - length)
  local deleted = redis.call('XTRIM', stream, ...)
  for _, payload in ipairs(payloads) do
    if redis.call('XRANGE', stream, payload.id, payload.id)[1] then break end
    delete_payload(payload.key)
  end
  return deleted
end

local function xdel(stream, ids)
  for _, id in ipairs(has_payloads(stream) and ids or {}) do
    for _, payload in ipairs(payloads_in(stream, id, id, 1)) do delete_payload(payload.key) end
  end
  return redis.call('XDEL', stream, unpack(ids))
end
