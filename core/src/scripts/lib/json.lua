-- Reads a JSON object as `members` in json.rs does. cjson alone would round numbers, and refuse a whole object for
-- half a surrogate pair. The two may differ on a malformed string, which this does not validate.
local function json_text(raw)
  local is_decoded, text = true, string.match(raw, '^"(.*)"$')
  if text and string.find(text, '\\', 1, true) then is_decoded, text = pcall(cjson.decode, raw) end
  return is_decoded and text or raw
end

-- The first member with this name that is not null. A value that is not a string keeps its JSON text.
local function json_member(json, name)
  -- `bare` has the same positions, but no quote or bracket inside a string that could end a value.
  local bare = string.find(json, '\\', 1, true) and string.gsub(json, '\\.', '__') or json
  if string.find(bare, ':%s*[{[]') then
    bare = string.gsub(bare, '"[^"]*"', function(text) return (string.gsub(text, '[][{}]', '_')) end)
  end
  local at, found = string.match(bare, '^%s*{()'), nil
  while at do
    local first, last, from = string.match(bare, '^%s*()"[^"]*()"%s*:%s*()', at)
    local to = from and (string.match(bare, '^"[^"]*"()', from) or string.match(bare, '^%b{}()', from)
      or string.match(bare, '^%b[]()', from) or string.match(bare, '^[%w.+-]+()', from))
    if not to then return nil end
    local raw = not found and json_text(string.sub(json, first, last)) == name and string.sub(json, from, to - 1)
    if raw and raw ~= 'null' then found = json_text(raw) end
    at = string.match(bare, '^%s*,()', to)
    if not at and string.find(bare, '^%s*}%s*$', to) then return found end
  end
end
