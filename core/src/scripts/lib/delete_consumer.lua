-- XGROUP DELCONSUMER. A full Redis 6.2 refuses it as a script's first write, but accepts it after XACK.
local function delete_consumer(stream, group, name)
  if type(redis.pcall('XGROUP', 'DELCONSUMER', stream, group, name)) == 'number' then return end
  redis.call('XACK', stream, group, '0-0')
  redis.call('XGROUP', 'DELCONSUMER', stream, group, name)
end
