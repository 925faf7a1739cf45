-- Removes a stopping consumer from its group, unless it has pending entries.
-- KEYS: the streams that it has joined. ARGV: group, consumer. Reply: the number of its pending entries.
local function fields(list)
  local r = {}
  for j = 1, #list, 2 do r[list[j]] = list[j + 1] end
  return r
end
local function has_unread(k)
  for _, g in ipairs(redis.call('XINFO', 'GROUPS', k)) do
    local r = fields(g)
    if r.name == ARGV[1] then return redis.pcall('XRANGE', k, '(' .. r['last-delivered-id'], '+', 'COUNT', 1)[1] end
  end
end
local names = { [ARGV[2]] = true, ['@free'] = true, ['@waiting'] = true }
local left, has_backlog = 0, false
for _, k in ipairs(KEYS) do
  local list = redis.call('EXISTS', k) == 1 and redis.pcall('XINFO', 'CONSUMERS', k, ARGV[1]) or {}
  has_backlog = has_backlog or list[1] and has_unread(k)
  for _, c in ipairs(list) do
    local r = fields(c)
    if names[r.name] then
      if r.pending == 0 then delete_consumer(k, ARGV[1], r.name)
      elseif r.name == '@waiting' then has_backlog = true
      elseif r.name == ARGV[2] then left = left + r.pending end
    end
  end
end
-- Without this record, monitors could not tell an old backlog between two deploys from an abandoned one.
local prefix, topic = string.match(KEYS[#KEYS] or '', '^(.-)stream:topic:([^:]+):p:')
if has_backlog and topic then
  redis.pcall('SET', prefix .. 'streaming:mq:lease:' .. topic .. ':' .. ARGV[1] .. ':left', '', 'PX', 900000)
end
return left
