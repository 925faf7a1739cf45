-- Notes on a draining broker what a repeated drain has to finish.
-- KEYS: the notes. ARGV: a field, and its value or '' to delete it. Reply: 1.
redis.call('HDEL', KEYS[1], ARGV[1]) -- a full server accepts this write, and then the others
if ARGV[2] ~= '' then
  redis.call('HSET', KEYS[1], ARGV[1], ARGV[2])
  redis.call('PEXPIRE', KEYS[1], 604800000)
end
return 1
