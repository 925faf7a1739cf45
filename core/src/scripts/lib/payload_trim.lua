-- Deletes the separate payloads of the Java layout with their entries. Java would delete one at its first
-- acknowledgement, but other groups may still need it then. Needs lib/payload.lua.

-- Whether Java's index lists a payload of the stream's topic. The copies in a retry stream own no payload.
local function has_payloads(stream)
  local prefix, topic = string.match(stream, '^(.-)stream:topic:([^:]+):[^:]+:?%d*$')
  local index = topic and prefix .. 'streaming:mq:payload:idx:'
  return index and (tonumber(redis.pcall('EXISTS', index .. topic, index .. 'dlq:' .. topic)) or 0) > 0
end

-- The ids and payload keys of the first `count` entries from `from` to `to`, and whether the range has ended.
local function payloads_in(stream, from, to, count)
  local found = {}
  for left = count, 1, -100 do
    local page = redis.call('XRANGE', stream, from, to, 'COUNT', math.min(left, 100))
    for _, entry in ipairs(page) do
      local key = payload_key(stream, entry[2])
      found[#found + 1], from = key and { id = entry[1], key = key } or nil, '(' .. entry[1]
    end
    if #page < math.min(left, 100) then return found, true end
  end
  return found, false
end

-- Deletes the payloads of deleted entries. A dead letter still needs a payload that its consumer could not read, so
-- all of them stay if there are too many dead letters to check.
local function delete_payloads(stream, payloads)
  if #payloads == 0 then return end
  local dlq, is_needed = string.gsub(stream, ':p:%d+$', ':dlq'), {}
  local letters, has_ended = {}, true
  if dlq ~= stream then letters, has_ended = payloads_in(dlq, string.match(payloads[1].id, '^%d+'), '+', 1000) end
  for _, letter in ipairs(letters) do is_needed[letter.key] = true end
  for _, payload in ipairs(has_ended and payloads or {}) do
    local start, owner = string.match(payload.key, '^(.-streaming:mq:payload:)(.-):p:%d')
    -- A dead letter owns only a payload that Java has stored for it.
    if start and not is_needed[payload.key] and (dlq ~= stream or string.find(owner, ':')) then
      redis.pcall('PEXPIRE', payload.key, '0') -- a consumer's ACL need not allow DEL or SREM
      redis.pcall('SREM', start .. 'idx:' .. owner, payload.key)
      redis.pcall('ZREM', start .. 'ts', payload.key)
    end
  end
end

-- XTRIM with the arguments `MINID ~ ID LIMIT COUNT` or `MAXLEN LENGTH`.
local function xtrim(stream, ...)
  if not has_payloads(stream) then return redis.call('XTRIM', stream, ...) end
  local strategy, length, min_id, _, limit = ...
  local payloads = strategy == 'MINID' and payloads_in(stream, '-', min_id, limit)
    or payloads_in(stream, '-', '+', redis.call('XLEN', stream) - length)
  local deleted = redis.call('XTRIM', stream, ...)
  for i = #payloads, 1, -1 do
    if not redis.call('XRANGE', stream, payloads[i].id, payloads[i].id)[1] then break end
    payloads[i] = nil
  end
  delete_payloads(stream, payloads)
  return deleted
end

-- XDEL of these ids, the oldest first.
local function xdel(stream, ids)
  local payloads = {}
  for _, id in ipairs(has_payloads(stream) and ids or {}) do
    payloads[#payloads + 1] = payloads_in(stream, id, id, 1)[1]
  end
  local deleted = redis.call('XDEL', stream, unpack(ids))
  delete_payloads(stream, payloads)
  return deleted
end
