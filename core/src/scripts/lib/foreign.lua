-- The fields of an entry of `stream`, ready to be copied. An entry of a partition without `payload` was written by another
-- program and all its fields are data, so those with a name that a copy overwrites or drops get the prefix `foreign:`.
-- The same holds for every entry of an adopted stream, even for its field `payload`.
-- A separate payload is put into `fields`, because a copy outlives it. Needs lib/payload.lua.
local function escape_foreign(stream, fields)
  if fields then inline_payload(stream, fields) end
  local is_adopted = not string.find(stream, 'stream:topic:', 1, true)
  if not fields or not (is_adopted or string.find(stream, ':p:%d+$')) then return fields end
  for k = 1, is_adopted and 0 or #fields, 2 do if fields[k] == 'payload' then return fields end end
  local escaped = {}
  for k = 1, #fields, 2 do
    local name = fields[k]
    local collides = name == 'payload' or name == 'attempt' or name == 'origin' or name == 'expires'
      or string.find(name, '^dead%-') or string.find(name, '^foreign:')
    escaped[k], escaped[k + 1] = collides and 'foreign:' .. name or name, fields[k + 1]
  end
  return escaped
end
