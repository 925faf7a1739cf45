local NAMESPACE = namespace()
local NOTHING = NAMESPACE .. 'streaming:mq:nothing'
-- A full server refuses only the first write of a script, so call is_full() before any write, or check the reply to
-- that write. Neither needs INFO.
local function is_oom(r) return type(r) == 'table' and string.find(r.err or '', 'OOM ') ~= nil end
local function is_full() return is_oom(redis.pcall('SET', NOTHING, '', 'XX')) end
-- used_memory and maxmemory; both 0 if INFO is forbidden.
local function memory_use()
  local info = redis.pcall('INFO', 'memory')
  if type(info) ~= 'string' then return 0, 0 end
  return tonumber(string.match(info, 'used_memory:(%d+)') or 0), tonumber(string.match(info, '\nmaxmemory:(%d+)') or 0)
end
-- The overdraft counts, by purpose, the bytes written since the server last had free memory.
local OVERDRAFT = NAMESPACE .. 'streaming:mq:overdraft'
local function reset_overdraft() redis.call('PEXPIRE', OVERDRAFT, 0) end
local function overdraft(purpose) return tonumber(redis.call('HGET', OVERDRAFT, purpose) or 0) or 0 end
-- Lets this script write on a full server, unless the overdraft has reached both `least` bytes and 5% of maxmemory.
local function open_overdraft(purpose, least)
  local bytes = overdraft(purpose)
  if bytes >= least and bytes >= select(2, memory_use()) / 20 then return false end
  redis.call('PERSIST', NOTHING)       -- a first write that is never refused
  return true
end
local function charge_overdraft(purpose, bytes)
  redis.call('HSET', OVERDRAFT, purpose, string.format('%.0f', overdraft(purpose) + bytes))
  redis.call('PEXPIRE', OVERDRAFT, 86400000)
end
