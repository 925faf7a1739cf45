-- HSET for state of a bounded size. A full server refuses it only as the first write of a script.
local function set_even_if_full(key, ...)
  if type(redis.pcall('HSET', key, ...)) == 'number' then return end
  redis.call('HDEL', key, '')
  redis.call('HSET', key, ...)
end
