-- Reads keys, and publishes a fence at the place of the stream that their values belong to.
-- KEYS: the mark. ARGV: the relay, the fence, the most elements and bytes of a key or 0 for any, the most bytes of the reply, the keys.
-- Returns for each key 0 if it is absent, its dump and time, or its type, elements and bytes. Keys behind a full reply are left out.
local mark = call('GET', KEYS[1])
if not mark or string.sub(mark, 1, #ARGV[1] + 1) ~= ARGV[1] .. ':' then
  return redis.error_reply('GAP another relay has claimed this side')
end
local elements_max, bytes_max, room, values = tonumber(ARGV[3]), tonumber(ARGV[4]), tonumber(ARGV[5]), {}
for at = 6, #ARGV do
  local key = ARGV[at]
  local kind, value = call('TYPE', key).ok, 0
  if kind ~= 'none' then
    local elements, bytes = size_of(key, kind)
    if elements_max > 0 and (elements > elements_max or bytes > bytes_max) then
      value = { kind, elements, bytes }
    else
      value = { call('DUMP', key), math.min(math.max(call('PEXPIRETIME', key), 0), 2 ^ 53) }
      room = room - bytes
    end
  end
  values[#values + 1] = value
  if room <= 0 then break end
end
call('PUBLISH', 'cfgserver:joined', ARGV[2])
return values
