-- Records messages as handled. KEYS: deduplication records. ARGV: the lifetime of each in milliseconds. Reply: 1.
for i, key in ipairs(KEYS) do
  if redis.call('GET', key) ~= '' then redis.call('SET', key, '', 'PX', ARGV[i]) end
end
return 1
