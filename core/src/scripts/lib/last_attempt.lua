-- Whether an entry's next delivery is the last of `limit` attempts, and follows one that ended without a verdict. The
-- driver runs such an attempt alone, and counts it only then. A large entry is excluded, because its fetch may be what
-- crashes the consumer.
local function is_counted_later(stream, fields, deliveries, limit)
  if not limit or deliveries < 1 then return false end
  local attempt, bytes, is_retry = nil, 0, string.find(stream, 'stream:topic:[^:]+:p:%d+:retry:')
  for k = 1, #fields, 2 do
    bytes = bytes + #fields[k] + #fields[k + 1]
    if is_retry and fields[k] == 'attempt' then attempt = attempt or tonumber(fields[k + 1]) end
  end
  return (attempt or 1) + deliveries >= limit and bytes <= 1048576
end
