-- The fields of the dead letter for the entry `id`, whose fields are `fields`. `dlq` is the key of the dead letters,
-- and the other arguments are the texts of the `dead-` fields. Needs lib/fold.lua.
local function dead_letter(dlq, id, fields, group, partition, reason, attempts, deliveries)
  local origin, letter, has = id, {}, {}
  local function add(name, value) letter[#letter + 1] = name; letter[#letter + 1] = value end
  for k = 1, #fields, 2 do
    local name = fields[k]
    has[name] = true
    if name == 'origin' then origin = fields[k + 1]
    elseif name ~= 'attempt' and string.sub(name, 1, 5) ~= 'dead-' then add(name, fields[k + 1]) end
  end
  letter = fold(letter)
  add('dead-group', group); add('dead-partition', partition); add('dead-origin', origin)
  add('dead-reason', reason); add('dead-attempts', attempts); add('dead-deliveries', deliveries)
  -- The fields of the Java layout. In a foreign entry they would become part of the body.
  if has.payload then
    if not has.originalTopic then add('originalTopic', string.match(dlq, '([^:]*):dlq$') or '') end
    if not has.partitionId then add('partitionId', partition) end
    if not has.originalMessageId then add('originalMessageId', origin) end
  end
  return letter
end
