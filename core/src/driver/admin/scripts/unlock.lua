-- Frees the deduplication locks of a cancelled job, which would postpone the next send of its name.
-- KEYS: the job's key in each group. Reply: 1.
for _, key in ipairs(KEYS) do
  if redis.call('GET', key) ~= '' then redis.call('PEXPIRE', key, 0) end
end
return 1
