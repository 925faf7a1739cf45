-- Locks message ids, or marks them as handled.
-- KEYS: the key of each id. ARGV: the lifetime in ms, then for each id the copy that locks it, or '' if it is handled.
-- Reply: for each id, 0 if it was written, -1 if it is handled, -2 if memory is full, or the ms of another copy's lock.
local out, bytes, full, may_add = {}, 0, false, true
local function check_and_write(key, who)
  local has = redis.call('GET', key)
  if has == '' and who ~= '' then return -1 end
  if has and has ~= who and who ~= '' then return redis.call('PTTL', key) end
  if not has and not may_add then return -2 end
  if not may_add then redis.call('PEXPIRE', key, ARGV[1]) end      -- lets the SET through: it replaces a key
  if not has then bytes = bytes + #key + 128 end
  redis.call('SET', key, who, 'PX', ARGV[1])
  return 0
end
for i, key in ipairs(KEYS) do
  local who, reply = ARGV[i + 1], false
  if not full then -- most ids need only this write
    reply = who == '' and redis.pcall('SET', key, who, 'PX', ARGV[1])
      or redis.pcall('SET', key, who, 'PX', ARGV[1], 'NX')
    if is_oom(reply) then full, may_add = true, open_overdraft('dedupe', 4194304) end
  end
  out[i] = reply and reply.ok and 0 or check_and_write(key, who)
end
if full and bytes > 0 then charge_overdraft('dedupe', bytes) end
return out
