local now = now_ms()
local out = { string.format('%.0f', now) }
local function name(e)
  for j = 1, e and #e[2] or 0, 2 do if e[2][j] == 'id' then return e[2][j + 1] end end
  return e and '?' or ''
end
local function at(k, id) return id == '' and '' or name(redis.call('XRANGE', k, id, id)[1]) end
for i, k in ipairs(KEYS) do
  local x = redis.call('EXISTS', k) == 1 and redis.pcall('XINFO', 'STREAM', k) or {}
  if x.err then out[i + 1] = { 'err', x.err }
  else
    local r = {}
    for j = 1, #x, 2 do r[x[j]] = x[j + 1] end
    local first, last, n = r['first-entry'], r['last-generated-id'] or '0-0', r.length or 0
    local ago = ARGV[2 * i - 1] == '' and tonumber(ARGV[2 * i])
    local before = ago and n > 0 and last_before(k, now - ago, now, is_recent(now - ago, now)) or nil
    local stamp = before and time_fields(k, redis.call('XRANGE', k, before, before)[1])['stored-ms']
    out[i + 1] = { last, r['entries-added'] or -1, n, first and first[1] or '',
      n > 0 and at(k, ARGV[2 * i - 1]) or '', n > 0 and not ago and at(k, ARGV[2 * i]) or '', n > 0 and at(k, last) or '', before,
      believed(tonumber(stamp or ''), now) }
  end
end
return out
