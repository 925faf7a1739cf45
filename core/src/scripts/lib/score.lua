-- A sorted set orders equal scores by member. Returns a score that keeps arrival order instead: the due time plus the
-- next free fraction of that millisecond. If it has none left, the same applies to the following windows of 32 ms.
local function next_score(key, due)
  local step = 2 ^ -12                                -- the resolution of a double below 2^41
  while due + 257 > step * 2 ^ 53 and step < 1 do step = step * 2 end
  local from, to, score = due, due + 1, nil
  for _ = 0, 8 do
    local last = redis.call('ZRANGE', key, string.format('(%.0f', to), string.format('%.0f', from), 'BYSCORE', 'REV', 'LIMIT', 0, 1, 'WITHSCORES')[2]
    score = last and last + step or from
    if score < to then break end
    from, to = to, to + 32
  end
  return string.format('%.17g', score)
end
