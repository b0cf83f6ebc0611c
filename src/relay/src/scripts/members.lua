-- Reads members of a big key, and publishes a fence at the place of the stream that their values belong to.
-- KEYS: the mark. ARGV: the relay, the fence, the most bytes of the reply, the key, its type, the members.
-- Returns the key's expiry time and for each member 0 if it is absent, or its value and expiry time; those behind a full reply are
-- left out. Returns nothing if the key is gone or has another type.
local call, room, key, kind = redis.call, tonumber(ARGV[3]), ARGV[4], ARGV[5]
local mark = call('GET', KEYS[1])
if not mark or string.sub(mark, 1, #ARGV[1] + 1) ~= ARGV[1] .. ':' then
  return redis.error_reply('GAP another relay has claimed this side')
end
local function read(name)
  if kind == 'set' then return call('SISMEMBER', key, name) == 1 and '', 0 end
  if kind == 'zset' then return call('ZSCORE', key, name), 0 end
  return call('HGET', key, name), math.max(redis.pcall('HPEXPIRETIME', key, 'FIELDS', 1, name)[1] or 0, 0)
end
local reply = {}
if call('TYPE', key).ok == kind then
  local members = {}
  for at = 6, #ARGV do
    local value, expires = read(ARGV[at])
    members[at - 5] = value and { value, expires } or 0
    room = room - #(value or '')
    if room <= 0 then break end
  end
  reply = { { members, math.min(math.max(call('PEXPIRETIME', key), 0), 2 ^ 53) } }
end
call('PUBLISH', 'cfgserver:joined', ARGV[2])
return reply
