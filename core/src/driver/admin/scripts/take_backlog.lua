-- Takes the next page of unfinished entries for a drain, without counting a delivery.
-- KEYS: a partition or a retry stream.
-- ARGV: the drain's consumer name, the last id of the previous page, entries, bytes, the idle time in milliseconds
-- after which a pending entry is taken from its consumer, then the groups.
-- Reply: {the last id of this page or '' at the end, {{id, fields, {group, deliveries, ...}}, ...}, the time in ms}.
local stream, me, after = KEYS[1], ARGV[1], ARGV[2]
if redis.call('TYPE', stream).ok ~= 'stream' then return { '', {} } end

local wanted, groups, first = {}, {}, nil
for i = 6, #ARGV do wanted[ARGV[i]] = true end
for _, words in ipairs(redis.call('XINFO', 'GROUPS', stream)) do
  local group = {}
  for k = 1, #words, 2 do group[words[k]] = words[k + 1] end
  if wanted[group.name] then
    groups[#groups + 1] = group
    local oldest = redis.call('XPENDING', stream, group.name, '(' .. after, '+', 1)[1]
      or redis.call('XRANGE', stream, '(' .. group['last-delivered-id'], '+', 'COUNT', 1)[1]
    if oldest and (not first or padded(oldest[1]) < padded(first)) then first = oldest[1] end
  end
end
if not first then return { '', {} } end

local page, by_id, from, budget = {}, {}, first, tonumber(ARGV[4])
while #page < tonumber(ARGV[3]) and budget > 0 do -- one at a time, because COUNT does not limit bytes
  local entry = redis.call('XRANGE', stream, from, '+', 'COUNT', 1)[1]
  if not entry then break end
  page[#page + 1], from = { entry[1], escape_foreign(stream, entry[2]), {} }, '(' .. entry[1]
  for _, word in ipairs(entry[2]) do budget = budget - #word - 8 end
  by_id[entry[1]] = page[#page]
end
local last = #page > 0 and page[#page][1] or '+'

-- Pending entries that were trimmed come first, and may be too many for one call.
local MOST_PENDING, is_incomplete = 1000, false
for _, group in ipairs(groups) do
  group.held = redis.call('XPENDING', stream, group.name, first, last, MOST_PENDING)
  is_incomplete = is_incomplete or #group.held == MOST_PENDING
  for _, held in ipairs(group.held) do
    if not by_id[held[1]] then redis.call('XACK', stream, group.name, held[1]) end
  end
end
if is_incomplete or #page == 0 then return { after, {} } end

local function note(id, group, deliveries)
  local needs = by_id[id][3]
  needs[#needs + 1] = group.name
  needs[#needs + 1] = deliveries
end
for _, group in ipairs(groups) do
  for _, held in ipairs(group.held) do
    local id, owner, deliveries = held[1], held[2], math.min(held[4], 2147483647)  -- XNACK can set the largest count
    local is_unheld = owner == '@free' or owner == '@waiting' or owner == ''
    if by_id[id] and (owner == me or is_unheld or held[3] >= tonumber(ARGV[5])) then
      redis.call('XCLAIM', stream, group.name, me, 0, id, 'RETRYCOUNT', deliveries, 'JUSTID')
      note(id, group, deliveries)
    end
  end
  local position, unread = padded(group['last-delivered-id']), {}
  for _, entry in ipairs(page) do
    if padded(entry[1]) > position then
      unread[#unread + 1] = entry[1]
      note(entry[1], group, 0)
    end
  end
  if #unread > 0 then
    redis.call('XREADGROUP', 'GROUP', group.name, me, 'COUNT', #unread, 'STREAMS', stream, '>')
    for _, word in ipairs({ 'RETRYCOUNT', 0, 'JUSTID' }) do unread[#unread + 1] = word end
    redis.call('XCLAIM', stream, group.name, me, 0, unpack(unread))
  end
end

local taken = {}
for _, entry in ipairs(page) do
  if #entry[3] > 0 then taken[#taken + 1] = entry end
end
local time = redis.call('TIME')
return { last, taken, time[1] * 1000 + math.floor(time[2] / 1000) }
