-- Splits a turn record into the turn and its release marks `|STREAM:MS.ENTRY`. Drops the marks that every consumer has
-- had time to read, and that of the stream `except`.
local function split_turn_record(record, now, except)
  local marks = {}
  for mark, stream, ms in string.gmatch(record, '(|(%d+):(%d+)[^|]*)') do
    if stream ~= except and math.abs(now - ms) < 5000 then marks[#marks + 1] = mark end
  end
  return string.match(record, '^[^|]*'), table.concat(marks)
end
