-- Whether the sorted set `marks` cancels a run of a job for a group. `run` is text.
-- The mark `ID` or `ID:GROUP` alone is from an older release, and covers every run. If `MARK@` was written with it, it
-- covers run 0 and each `MARK@RUN`. An older release's drain can copy the two a moment apart.
local function is_cancelled(marks, id, run, group, now)
  local function expiry(member) return tonumber(redis.call('ZSCORE', marks, member)) or 0 end
  local function covers(mark)
    local ends = expiry(mark)
    return ends > now and (run == '0' or expiry(mark .. '@') < ends - 100 or expiry(mark .. '@' .. run) > now)
  end
  return covers(id) or covers(id .. ':' .. group)
end
