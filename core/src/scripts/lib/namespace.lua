-- The client's namespace and its colon, or ''. It is the part of the first key before 'stream:' or 'streaming:'. The key
-- of an adopted stream has no namespace, so the second key then tells it.
local function namespace()
  local key = KEYS[1] or ''
  local is_own = string.find(key, 'stream:topic:', 1, true) or string.find(key, 'streaming:mq:', 1, true)
  key = ':' .. (is_own and key or KEYS[2] or '')
  local a, b = string.find(key, ':stream:', 1, true), string.find(key, ':streaming:', 1, true)
  return string.sub(key, 2, math.min(a or b or 1, b or a or 1))
end
