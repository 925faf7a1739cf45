-- When an entry was stored. After a server's clock was ahead, new entries get ids in the future until it catches up.
-- topic/stored.rs explains the rule. An entry is {id, fields}, times are milliseconds, and nil means unknown.
local function now_ms()
  local t = redis.call('TIME')
  return t[1] * 1000 + math.floor(t[2] / 1000)
end
local function id_ms(id) return tonumber(string.match(id or '', '^(%d+)%-%d+$') or '') end
local function id_at(ms, seq) return string.format('%.0f-%.0f', ms, seq) end
local function id_after(id)
  local ms, seq = string.match(id, '^(%d+)%-(%d+)$')
  return #seq > 15 and id_at(ms + 1, 0) or ms .. string.format('-%.0f', seq + 1)
end
local function believed(ms, now) return ms and ms <= now + 1000 and ms or nil end
local function entry_bytes(entry)
  local bytes = 0
  for _, v in ipairs(entry and entry[2] or {}) do bytes = bytes + #v end
  return bytes
end
-- The fields with evidence of a time. Those of a foreign entry are data, unless Flota added them to a copy.
local function time_fields(stream, entry)
  if not (string.find(stream, 'stream:topic:', 1, true) or string.find(stream, 'stream:broadcast:', 1, true)) then
    return {}                                            -- an adopted stream
  end
  local f = { payload = false, id = false, origin = false, ['stored-ms'] = false, ['dead-ms'] = false }
  for k = 1, #entry[2], 2 do
    if f[entry[2][k]] == false then f[entry[2][k]] = entry[2][k + 1] end
  end
  if f.payload then return f end
  local is_copy = string.find(stream, ':p:%d+:retry:[^:]+$') or string.find(stream, 'stream:topic:[^:]+:dlq$')
  return is_copy and { origin = f.origin, ['dead-ms'] = f['dead-ms'] } or {}
end
-- When the message was first stored.
local function stored_ms(stream, entry, now)
  local f = time_fields(stream, entry)
  local first = id_ms(f.origin) or id_ms(entry[1])
  local high, low = string.match(f.id or '', '^(%x%x%x%x%x%x%x%x)%-(%x%x%x%x)%-7%x%x%x%-')
  return believed(math.min(first, tonumber(string.match(f['stored-ms'] or '', '^%d+$') or first)), now)
    or believed(high and tonumber(high, 16) * 65536 + tonumber(low, 16), now)
end
-- When the entry was added to this stream. Unlike the time above, it does not decrease along the stream.
local function added_ms(stream, entry, now)
  local f = time_fields(stream, entry)
  if string.find(stream, 'stream:topic:[^:]+:dlq$') then
    return believed(tonumber(f['dead-ms'] or '') or id_ms(entry[1]), now)
  end
  if f.origin then return believed(id_ms(entry[1]), now) end
  return stored_ms(stream, entry, now)
end
-- Whether `ms` stands for "now". An entry of unknown time is then earlier; otherwise it is safer to deliver it.
local function is_recent(ms, now) return ms >= now - 2000 end
-- The id of the last entry added before `ms`, or nil if the ids tell which entries those are. `unknown` is whether an
-- entry of unknown time counts as earlier. It reads one entry, or at most 105 if ids are ahead.
local function last_before(stream, ms, now, unknown)
  local found
  local function is_before(id)
    local entry = redis.call('XRANGE', stream, id, '+', 'COUNT', 1)[1]
    local at = entry and added_ms(stream, entry, now)
    if not entry or not (at and at < ms or not at and unknown) then return false end
    found = entry[1]
    return true
  end
  local function bisect(low, id_of)
    local high = 2 ^ 52
    while high - low > 1 do
      local middle = math.floor((low + high) / 2)
      if is_before(id_of(middle)) then low = middle else high = middle end
    end
  end
  if ms <= 0 or not believed(ms, now) or not is_before(id_at(ms, 0)) then return nil end
  bisect(id_ms(found), function(n) return id_at(n, 0) end)
  local last_ms = id_ms(found)
  bisect(0, function(n) return id_at(last_ms, n) end)
  return found
end
-- Like last_before, but also passes up to 1,000 entries or 1 MiB that a drain moved here and that are as old.
local function last_older(stream, ms, now)
  local last, bytes = last_before(stream, ms, now, false), 0
  for _ = 1, 1000 do
    local entry = redis.call('XRANGE', stream, last and id_after(last) or id_at(math.max(ms, 0), 0), '+', 'COUNT', 1)[1]
    if not entry or bytes > 1048576 or (stored_ms(stream, entry, now) or ms) >= ms then break end
    last, bytes = entry[1], bytes + entry_bytes(entry)
  end
  return last
end
-- The time in the stream's last id if that is in the future, and the bytes that were read to find out.
local function ahead_ms(stream, now, exists)
  local info, r = (exists or redis.call('EXISTS', stream) == 1) and redis.pcall('XINFO', 'STREAM', stream) or {}, {}
  for k = 1, #info, 2 do r[info[k]] = info[k + 1] end
  local ms = id_ms(r['last-generated-id'])
  return not believed(ms, now) and ms or nil, entry_bytes(r['first-entry']) + entry_bytes(r['last-entry'])
end
-- Returns a function that adds the time, as the field `name`, to the fields of a new entry whose id will not tell it.
local function stamper(stream, name)
  local stamp
  return function(fields)
    if stamp == nil then
      local now = now_ms()
      stamp = ahead_ms(stream, now) and string.format('%.0f', now) or false
    end
    if stamp then fields[#fields + 1] = name; fields[#fields + 1] = stamp end
    return fields
  end
end
