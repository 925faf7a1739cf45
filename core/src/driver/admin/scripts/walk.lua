-- Sorts one page of SCAN by type, so that a drain needs a single walk.
-- KEYS: the store id. ARGV: a cursor.
-- Reply: the next cursor; the streams, sorted sets, lists and other namespaces' store ids, without the client's
-- namespace; and whether the page has job records, and deduplication records.
local own, STORE = namespace(), ':streaming:mq:store'
local page = redis.call('SCAN', ARGV[1], 'MATCH', own .. '*', 'COUNT', 1000)
local found, stores, jobs, handled = { stream = {}, zset = {}, list = {} }, {}, 0, 0
local find, first = string.find, #own + 1

-- The walk can miss the store id of a namespace that appears meanwhile, and still find its list queues.
local checked = {}
local function find_namespaces(name)
  for at in string.gmatch(name, '():') do
    local start = string.sub(name, 1, at - 1)
    local part = string.match(start, '[^:]*$')
    if at > 101 or part == 'imq' or part == 'streaming' or part == 'req' or part == 'chan' then return end
    if not checked[start] and redis.call('EXISTS', own .. start .. STORE) == 1 then
      stores[#stores + 1] = start .. STORE
    end
    checked[start] = true
  end
end

for _, key in ipairs(page[2]) do
  local job = find(key, 'streaming:mq:job:', first, true)
  local once = not job and find(key, 'streaming:mq:once:', first, true)
  if job and not find(key, ':cancelled', -10, true) then
    if job == first then jobs = 1 end
  elseif once then
    if once == first then handled = 1 end
  else
    local kind, name = redis.call('TYPE', key).ok, string.sub(key, first)
    local keys = found[kind] or kind == 'string' and string.sub(name, -#STORE) == STORE and stores
    if keys then keys[#keys + 1] = name end
    if kind == 'list' or kind == 'zset' and string.sub(name, -8) == ':delayed' then find_namespaces(name) end
  end
end
return { page[1], found.stream, found.zset, found.list, stores, jobs, handled }
