-- The Java layout stores a payload over 64 KiB as JSON under its own key. The entry has an empty `payload`, and a
-- header names the key.

-- The key of an entry's payload, if it belongs to the topic of `stream`, and the positions of `payload` and `headers`.
local function payload_key(stream, fields)
  local payload, headers
  for k = 1, #fields, 2 do
    if fields[k] == 'payload' then
      if fields[k + 1] ~= '' then return end
      payload = k + 1
    elseif fields[k] == 'headers' then
      headers = k + 1
    end
  end
  local key = payload and headers and string.match(fields[headers], '"x%-payload%-hash%-ref"%s*:%s*"([^"]*)"')
  local prefix, topic = string.match(key and stream or '', '^(.-)stream:topic:([^:]+):')
  for _, owner in ipairs(topic and { topic, 'dlq:' .. topic } or {}) do
    local start = prefix .. 'streaming:mq:payload:' .. owner .. ':p:'
    if string.sub(key, 1, #start) == start then return key, payload, headers end
  end
end

-- Puts the payload into `fields` in place of its reference. The reference stays if the payload cannot be read.
local function inline_payload(stream, fields)
  local key, payload, headers = payload_key(stream, fields)
  local value = key and redis.pcall('GET', key)
  if type(value) ~= 'string' then return end
  -- In an entry, Java writes a string as it is, and only other values as JSON.
  if string.sub(value, 1, 1) == '"' then
    local is_valid, text = pcall(cjson.decode, value)
    if not is_valid then return end
    value = text
  end
  fields[payload] = value
  fields[headers] = string.gsub(fields[headers], '"x%-payload%-hash%-ref"(%s*:)', '"x-payload-fetched-from"%1')
end
