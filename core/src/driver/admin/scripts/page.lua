-- KEYS: streams. ARGV: entries per stream, bytes in total, last id, then the XRANGE start of each stream.
-- Returns {entries, 1 if there may be more} per stream, and omits the streams after the byte limit was reached.
-- Needs lib/payload.lua.
local most, budget, out = tonumber(ARGV[1]), tonumber(ARGV[2]), {}
for i, key in ipairs(KEYS) do
  local from, page, more = ARGV[3 + i], {}, 1
  while more == 1 and #page < most and budget > 0 do
    local e = redis.call('XRANGE', key, from, ARGV[3], 'COUNT', 1)[1]
    if not e or e[1] == ARGV[3] then more = 0 end
    if e then
      inline_payload(key, e[2])
      for _, v in ipairs(e[2]) do budget = budget - #v - 16 end
      page[#page + 1], from = e, '(' .. e[1]
    end
  end
  out[i] = { page, more }
  if budget <= 0 then break end
end
return out
