-- Applies a batch of the other side's writes, if the mark has the stamp that the batch follows. Returns the time at its end.
-- KEYS: the mark. ARGV: that stamp, the new mark, a deadline, and the steps as batch.rs writes them.
local try, call, pcall, tonumber, unpack, ARGV = pcall, redis.call, redis.pcall, tonumber, unpack, ARGV
local mark = call('GET', KEYS[1])
if not mark or string.sub(mark, 1, #ARGV[1] + 1) ~= ARGV[1] .. ' ' then
  return redis.error_reply('GAP the mark is not the one that this relay wrote last')
end
local function now()
  local time = call('TIME')
  return time[1] * 1000 + math.floor(time[2] / 1000)
end
if ARGV[3] ~= '0' and now() > tonumber(ARGV[3]) then
  return redis.error_reply('LATE a batch was held up on its way')
end

-- A command that is unknown or forbidden here refuses the batch before anything has changed.
local at, last, checked, lacks_hsetex = 4, #ARGV, {}, false
while at <= last do
  local count = tonumber(ARGV[at])
  if count then
    if count < 0 then count = -count end
    local name = ARGV[at + 1]
    if not checked[name] then
      local is_known, is_allowed = try(redis.acl_check_cmd, unpack(ARGV, at + 1, at + count))
      if not is_known and name == 'HSETEX' and ARGV[at + 3] == 'KEEPTTL' and ARGV[at + 4] == 'FIELDS' then
        -- So Redis 8 replicates HINCRBYFLOAT.
        lacks_hsetex = true
      elseif not is_known then
        return redis.error_reply('ERR the other region has run a command that this instance does not know: ' .. name)
      elseif not is_allowed then
        return redis.error_reply('NOPERM the user may not run ' .. name)
      end
      checked[name] = is_known
    end
  end
  at = at + (count or 2) + 1
end

local function signal(text)
  call('PUBLISH', 'cfgserver:joined', text)
end

-- Writes a key onto itself, so that the stream has its whole value.
local function give_back(key, basis)
  local expires = call('PEXPIRETIME', key)
  signal('o' .. basis .. ' 0')
  if expires == -2 then
    signal('d' .. key)
  elseif call('TYPE', key).ok ~= 'string' then
    call('RESTORE', key, string.format('%d', math.max(expires, 0)), call('DUMP', key), 'REPLACE', 'ABSTTL')
  elseif expires > 0 then
    call('SET', key, call('GET', key), 'PXAT', string.format('%d', expires))
  else
    call('SET', key, call('GET', key))
  end
  signal('e')
end

-- The first write: an instance that is full, or takes no writes, refuses here or not at all.
call('SET', KEYS[1], ARGV[2])
at = 4
while at <= last do
  local step = ARGV[at]
  local count = tonumber(step)
  if count then
    local is_timed = count < 0
    if is_timed then count = -count end
    local reply
    if lacks_hsetex and ARGV[at + 1] == 'HSETEX' then
      reply = pcall('HSET', ARGV[at + 2], unpack(ARGV, at + 6, at + count))
    else
      reply = pcall(unpack(ARGV, at + 1, at + count))
    end
    if type(reply) == 'table' and reply.err then
      local has_subcommand = string.upper(ARGV[at + 1]) == 'XGROUP' or string.upper(ARGV[at + 1]) == 'BITOP'
      signal('x' .. ARGV[at + (has_subcommand and 3 or 2)])
    elseif is_timed and reply and reply ~= 0 and call('EXISTS', ARGV[at + 2]) == 0 then
      signal('g' .. ARGV[at + 2])
    end
  else
    local key = ARGV[at + 1]
    if step == 'p' then
      if call('EXISTS', key) == 1 then signal('x' .. key) end
    elseif step == 'g' or call('PEXPIRETIME', key) > 0 then
      give_back(key, ARGV[at + 2])
    else
      call('DEL', key)
    end
  end
  at = at + (count or 2) + 1
end
return now()
