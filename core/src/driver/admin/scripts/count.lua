-- KEYS: a stream. ARGV: the XRANGE start and end, then the most entries and bytes to read.
-- Returns {entries, 1 if there may be more, the last id}.
local from, most, n, bytes, step, last = ARGV[1], tonumber(ARGV[3]), 0, 0, 1, nil
while n < most and bytes < tonumber(ARGV[4]) do
  step = math.min(step, most - n)
  local page, before = redis.call('XRANGE', KEYS[1], from, ARGV[2], 'COUNT', step), bytes
  n, last = n + #page, #page > 0 and page[#page][1] or last
  if #page < step or last == ARGV[2] then return { n, 0, last } end
  for _, e in ipairs(page) do for _, v in ipairs(e[2]) do bytes = bytes + #v end end
  from, step = '(' .. last, bytes - before < 65536 and 8 or 1
end
return { n, 1, last }
