-- Returns a replacement for the table `redis` whose clock stands at `now`, in milliseconds.
-- TIME and generated entry ids come from `now`. Lifetimes and the idle times of pending entries are stored a million
-- times as long, so that the server's own clock needs 16 minutes to change them by a millisecond. An idle time can
-- thus be at most 25 minutes. The idle times of consumers stay real.
local now = ...
local SCALE = 1000000

local function scaled(ms) return string.find(ms, '^[1-9]%d*$') and string.format('%.0f', ms * SCALE) or ms end

local function next_id(stream)
  local info, last = redis.pcall('XINFO', 'STREAM', stream), '0-0'
  for k = 1, #info, 2 do
    if info[k] == 'last-generated-id' then last = info[k + 1] end
  end
  local ms, seq = string.match(last, '(%d+)%-(%d+)')
  return tonumber(ms) < now and string.format('%.0f-0', now) or string.format('%s-%.0f', ms, seq + 1)
end

local function on_clock(call)
  return function(name, ...)
    if name == 'TIME' then return { tostring(math.floor(now / 1000)), tostring(now % 1000 * 1000) } end
    local args, count = { ... }, select('#', ...)
    for i = 2, count do
      if name == 'PEXPIRE' and i == 2 or name == 'SET' and args[i - 1] == 'PX' or name == 'XCLAIM' and i == 4 then
        args[i] = scaled(args[i])
      elseif name == 'XADD' and args[i] == '*' then
        args[i] = next_id(args[1])
        break
      end
    end
    local reply = call(name, unpack(args, 1, count))
    if name == 'PTTL' and reply > 0 then return math.ceil(reply / SCALE) end
    for _, pending in ipairs(name == 'XPENDING' and count > 2 and reply or {}) do
      pending[3] = math.floor(math.max(pending[3], 0) / SCALE)
    end
    return reply
  end
end

local clocked = {}
for name, value in pairs(redis) do clocked[name] = value end
clocked.call, clocked.pcall = on_clock(redis.call), on_clock(redis.pcall)

-- Makes all keys and pending entries older by `ms`. XCLAIM drops a pending entry that was deleted, so a case must wait
-- before it deletes one. Nor may it stop at the last millisecond of a key.
function clocked.age(ms)
  for _, key in ipairs(redis.call('KEYS', '*')) do
    for _, group in ipairs(redis.pcall('XINFO', 'GROUPS', key)) do
      for _, pending in ipairs(clocked.call('XPENDING', key, group[2], '-', '+', 100000)) do
        redis.call('XCLAIM', key, group[2], pending[2], 0, pending[1], 'IDLE', scaled(pending[3] + ms), 'JUSTID')
      end
    end
    local ttl = clocked.call('PTTL', key)
    if ttl > 0 then clocked.call('PEXPIRE', key, ttl - ms) end
  end
end

return clocked
