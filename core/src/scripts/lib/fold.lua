-- Lua's unpack() fails near 8,000 values, so a script cannot XADD an entry of 4,000 fields. Packs the excess fields into
-- one. The result is well below the threshold, so adding retry or dead-letter fields does not fold it again.
local function fold(fields)
  if #fields <= 7800 then return fields end
  local reserved = { payload = true, id = true, key = true, expires = true, attempt = true, origin = true }
  local kept, excess = {}, {}
  for k = 1, #fields, 2 do
    local name = fields[k]
    local to = (k < 7600 or reserved[name]) and kept or excess
    reserved[name] = nil                              -- names may repeat
    to[#to + 1] = name; to[#to + 1] = fields[k + 1]
  end
  kept[#kept + 1] = 'folded-fields'; kept[#kept + 1] = cmsgpack.pack(excess)
  return kept
end
