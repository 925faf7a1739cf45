-- Returns a function that tells whether an entry is pending under a consumer. One command covers all ids from `first`
-- to `last`, unless the consumer has more than `most` entries there.
local function ownership(stream, group, consumer, first, last, most)
  local listed = {}
  for _, entry in ipairs(redis.call('XPENDING', stream, group, first, last, most, consumer)) do
    listed[entry[1]] = true
  end
  return function(id) return listed[id] or #redis.call('XPENDING', stream, group, id, id, 1, consumer) > 0 end
end
