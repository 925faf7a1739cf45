local full = is_full()
local may_add = not full or open_overdraft('dedupe', 4194304)
local out, bytes = {}, 0
for i, key in ipairs(KEYS) do
  local who, has = ARGV[i + 1], redis.call('GET', key)
  if has == '' and who ~= '' then out[i] = -1
  elseif has and has ~= who and who ~= '' then out[i] = redis.call('PTTL', key)
  elseif not has and not may_add then out[i] = -2
  else
    if not may_add then redis.call('PEXPIRE', key, ARGV[1]) end      -- lets the SET through: it replaces a key
    if not has then bytes = bytes + #key + 128 end
    redis.call('SET', key, who, 'PX', ARGV[1]); out[i] = 0
  end
end
if full and bytes > 0 then charge_overdraft('dedupe', bytes) end
return out
