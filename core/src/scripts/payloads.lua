-- Reads entries again, with the payloads that they refer to.
-- KEYS: the stream. ARGV: its name for the reply, then entry ids.
-- Reply: {how many of the ids were read, the entries that still exist as XREAD returns them}.
local entries, count, bytes = {}, 0, 0
while ARGV[count + 2] and bytes < 2097152 do -- keeps the script short
  local entry = redis.call('XRANGE', KEYS[1], ARGV[count + 2], ARGV[count + 2])[1]
  if entry then
    inline_payload(KEYS[1], entry[2])
    for _, word in ipairs(entry[2]) do bytes = bytes + #word + 16 end
  end
  entries[#entries + 1], count = entry, count + 1
end
return { count, { { ARGV[1], entries } } }
