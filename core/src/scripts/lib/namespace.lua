-- The client's namespace and its colon, or ''. It is the part of the first key before 'stream:' or 'streaming:'.
local function namespace()
  local key = ':' .. (KEYS[1] or '')
  local a, b = string.find(key, ':stream:', 1, true), string.find(key, ':streaming:', 1, true)
  return string.sub(key, 2, math.min(a or b or 1, b or a or 1))
end
