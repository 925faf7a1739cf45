-- The runs of a job. topic/run.rs explains them.
local function whole(number) return string.format('%.0f', number) end
local function is_reusable(id) return string.sub(id, 15, 15) ~= '7' end
local UUID = '^' .. string.rep('%x', 8) .. string.rep('%-%x%x%x%x', 4) .. string.rep('%x', 8) .. '$'
-- The id of a message, if it is a UUID; its run; and whether a replay began that. `stream` is nil for a message in a
-- bucket, and so is `entry`. The run of an older release's scheduled message is nil.
local function job_of(fields, stream, entry)
  local f = {}
  for k = #fields - 1, 1, -2 do f[fields[k]] = fields[k + 1] end
  local function stated(name)
    local run = tonumber(string.match(f[name] or '', '^%d+$') or '')
    return run and run < 2 ^ 53 and run or nil
  end
  if not string.find(f.id or '', UUID) then return nil end
  local id, is_adopted = string.lower(f.id), stream and not string.find(stream, 'stream:topic:', 1, true)
  local has_name = f.payload and is_reusable(id)
  if is_adopted or not has_name and stream and string.find(stream, ':p:%d+$') then return id, 0 end
  if stated('dead-replay') then return id, stated('dead-replay'), true end
  if not has_name then return id, 0 end
  local function is_u64(n)
    return not string.find(n, '^0.') and (#n < 20 or #n == 20 and n <= '18446744073709551615')
  end
  local ms, seq = string.match(f.origin or '', '^(%d+)%-(%d+)$')
  if not (ms and is_u64(ms) and is_u64(seq)) then ms, seq = string.match(entry or '', '(%d+)%-(%d+)') end
  return id, stated('flota-run') or ms and math.min(ms, 2 ^ 43) * 1000 + string.sub(seq, -3)
end
-- The fields of an item of a bucket, or none.
local function unpacked(body)
  local ok, fields = pcall(cmsgpack.unpack, body or '')
  return ok and type(fields) == 'table' and fields or {}
end
