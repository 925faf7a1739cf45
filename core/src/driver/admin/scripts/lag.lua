-- KEYS: a stream. ARGV: a group's last delivered id, then the entries and bytes to count on each side of it.
-- Returns {lower bound, upper bound, first id} of the entries after that id.
local function count(from, to)
  local n, bytes, step = 0, 0, 1
  while n < tonumber(ARGV[2]) and bytes < tonumber(ARGV[3]) do
    local page, before = redis.call('XRANGE', KEYS[1], from, to, 'COUNT', step), bytes
    n = n + #page
    if #page < step then return n, true end
    for _, e in ipairs(page) do for _, v in ipairs(e[2]) do bytes = bytes + #v end end
    from, step = '(' .. page[#page][1], bytes - before < 65536 and 8 or 1
  end
  return n, false
end
local first = redis.call('XRANGE', KEYS[1], '(' .. ARGV[1], '+', 'COUNT', 1)[1]
if not first then return { 0, 0 } end
local delivered, exact = count('-', ARGV[1])
local most = redis.call('XLEN', KEYS[1]) - delivered
if exact then return { most, most, first[1] } end
local least, all = count(first[1], '+')
return { least, all and least or most, first[1] }
