-- KEYS: a queue's delayed set. ARGV: the clock offset in milliseconds, then pairs of message and due time.
for i = 2, #ARGV, 2 do redis.call('ZADD', KEYS[1], string.format('%.17g', ARGV[i + 1] + ARGV[1]), ARGV[i]) end
return 1
