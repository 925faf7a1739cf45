-- Records the end of the newest jobs that a group's reset will skip, if they could have an outdated record.
-- KEYS: the topic's endings, a partition, its retry stream, the items and the bodies of its retry bucket.
-- ARGV: group, the last entry id to skip, the most entries to read from each place. Reply: 1.
local group, last, most = ARGV[1], ARGV[2], tonumber(ARGV[3])
local recorded = {}
-- Returns the share of `most` that the message uses.
local function note(fields, stream, entry)
  local id, run = job_of(fields, stream, entry)
  local origin, bytes = nil, 0
  for k = 1, #fields - 1, 2 do
    bytes = bytes + #fields[k + 1]
    if fields[k] == 'origin' then origin = string.match(fields[k + 1], '^%d+%-%d+$') end
  end
  local is_skipped = stream == KEYS[2] or origin and padded(origin) <= padded(last)
  if run and is_skipped and run > (recorded[id] or stream == KEYS[2] and 0 or -1) then
    recorded[id] = run
    redis.call('HDEL', KEYS[1], '') -- a full server accepts this write, and then the others
    record_ending(KEYS[1], id .. ':' .. group, run, 'cancelled')
  end
  return 1 + bytes / 4096
end
for i, stream in ipairs({ KEYS[2], KEYS[3] }) do
  for _, info in ipairs(redis.pcall('XINFO', 'GROUPS', stream)) do
    local of, before, left = {}, i == 1 and last or '+', most
    for k = 1, #info, 2 do of[info[k]] = info[k + 1] end
    local read = of['last-delivered-id']
    local oldest = of.name == group and (redis.call('XPENDING', stream, group)[2] or read)
    while oldest and left > 0 do
      local entry = redis.call('XREVRANGE', stream, before, oldest, 'COUNT', 1)[1]
      if not entry then break end
      local at = entry[1]
      local is_open = padded(read) < padded(at) or redis.call('XPENDING', stream, group, at, at, 1)[1]
      before, left = '(' .. at, left - (is_open and note(entry[2], stream, at) or 1)
    end
  end
end
for _, item in ipairs(redis.call('ZRANGE', KEYS[4], -most, -1)) do
  if most <= 0 then break end
  most = most - note(unpacked(redis.call('HGET', KEYS[5], item)))
end
return 1
