if redis.call('TYPE', KEYS[1]).ok ~= 'stream' then return {} end
local g, me, most, out, bytes = ARGV[1], ARGV[2], tonumber(ARGV[3]), {}, 0
local from = ARGV[6] and '(' .. ARGV[6] or '-'        -- entries up to ARGV[6] stay on this broker
local mine = redis.call('XPENDING', KEYS[1], g, from, '+', most, me)
if #mine == 0 then                                    -- then what others left behind; one delivery more, so that mine look alike
  for _, p in ipairs(redis.call('XPENDING', KEYS[1], g, from, '+', most)) do
    if p[2] == '@free' or p[3] >= tonumber(ARGV[4]) then redis.call('XCLAIM', KEYS[1], g, me, 0, p[1], 'RETRYCOUNT', p[4] + 1, 'JUSTID') end
  end
  mine = redis.call('XPENDING', KEYS[1], g, from, '+', most, me)
end
if #mine == 0 then                                    -- then what nobody has had
  local budget = tonumber(ARGV[5])
  for _ = 1, most do                                  -- one at a time, because COUNT does not limit bytes
    local read = redis.call('XREADGROUP', 'GROUP', g, me, 'COUNT', 1, 'STREAMS', KEYS[1], '>')
    local e = read and read[1] and read[1][2][1]
    if not e then break end
    for _, v in ipairs(e[2]) do budget = budget - #v end
    if budget <= 0 then break end
  end
  mine = redis.call('XPENDING', KEYS[1], g, from, '+', most, me)
end
for _, p in ipairs(mine) do
  local e = redis.call('XRANGE', KEYS[1], p[1], p[1])[1]
  if not e then redis.call('XACK', KEYS[1], g, p[1])
  else
    e[2] = escape_foreign(KEYS[1], e[2])
    local origin, before, f = p[1], nil, {}
    for k = 1, #e[2], 2 do
      if e[2][k] == 'origin' then origin = e[2][k + 1] elseif e[2][k] == 'attempt' then before = tonumber(e[2][k + 1]) or 1
      else f[#f + 1] = e[2][k]; f[#f + 1] = e[2][k + 1]; bytes = bytes + #e[2][k] + #e[2][k + 1] + 16 end
    end
    if #out > 0 and bytes > tonumber(ARGV[5]) then break end
    local attempt = (before or 1) + math.max(0, p[4] - 1)
    if before or attempt > 1 then f[#f + 1] = 'attempt'; f[#f + 1] = string.format('%.0f', attempt) end      -- a first one is said of replays
    f[#f + 1] = 'origin'; f[#f + 1] = origin
    out[#out + 1] = { p[1], f }
  end
end
return out
