-- Applies a batch of the other side's writes, if the mark has the stamp that the batch follows. Returns the time at its end.
-- KEYS: the mark. ARGV: that stamp, the new mark, a deadline, and the steps as `Batch::arguments` writes them.
local try, call, pcall, type, unpack, ARGV = pcall, redis.call, redis.pcall, type, unpack, ARGV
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
local forms, steps = unpack(cjson.decode(ARGV[4]))
for _, form in ipairs(forms) do
  local way, name, count, at = unpack(form)
  if name ~= '' then
    local is_known, is_allowed = try(redis.acl_check_cmd, name, unpack(ARGV, at, at + count - 1))
    if not is_known and way == 'field' then
      form[1] = 'plain field'
    elseif not is_known then
      return redis.error_reply('ERR the other region has run a command that this instance does not know: ' .. name)
    elseif not is_allowed then
      return redis.error_reply('NOPERM the user may not run ' .. name)
    end
  end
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

-- The follower has acknowledged a write that fails on the decider. The relay saves it.
local function report_failure(name, first, last, why)
  local parts = { 'r', #name, ' ', name }
  for at = first, last do parts[#parts + 1] = #ARGV[at] .. ' ' .. ARGV[at] end
  signal(table.concat(parts))
  if string.find(why, 'not allowed from script', 1, true) then signal('u' .. name) end
end
local decides = string.find(ARGV[2], ' decides ', 1, true)

-- A full instance takes deletions from its clients, and so from the other region. It takes other writes up to 5 % above its limit:
-- regions of equal size are full at the same time, and the deletions that free them wait behind the last writes.
local function may_exceed_maxmemory()
  local frees = ' DEL UNLINK HDEL SREM ZREM ZREMRANGEBYSCORE ZREMRANGEBYRANK ZREMRANGEBYLEX ZPOPMIN ZPOPMAX LPOP RPOP LREM LTRIM XDEL XTRIM PEXPIREAT '
  local needs_memory = false
  for _, form in ipairs(forms) do
    needs_memory = needs_memory or form[2] ~= '' and not string.find(frees, ' ' .. string.upper(form[2]) .. ' ', 1, true)
  end
  if not needs_memory then return true end
  local info = pcall('INFO', 'memory')
  local function field(name) return tonumber(type(info) == 'string' and string.match(info, '\n' .. name .. ':(%d+)')) or 0 end
  return field('used_memory') - field('mem_not_counted_for_evict') < 1.05 * field('maxmemory')
end

-- The first write: an instance that is full, or takes no writes, refuses here or not at all.
local first = pcall('SET', KEYS[1], ARGV[2])
if first.err then
  if not (string.find(first.err, '^OOM') and may_exceed_maxmemory()) then return first end
  -- This write needs no memory, and Redis lets a script finish once it has written.
  call('PERSIST', KEYS[1])
  call('SET', KEYS[1], ARGV[2])
end
local at = 5
for step = 1, #steps do
  local form = forms[steps[step]]
  local way, name, key, last = form[1], form[2], ARGV[at], at + form[3] - 1
  if name ~= '' then
    local reply
    if way == 'plain field' then
      reply = pcall('HSET', key, ARGV[last - 1], ARGV[last])
    else
      reply = pcall(name, unpack(ARGV, at, last))
    end
    if type(reply) == 'table' and reply.err then
      local has_subcommand = string.upper(name) == 'XGROUP' or string.upper(name) == 'BITOP'
      signal('x' .. (has_subcommand and ARGV[at + 1] or key))
      if decides then report_failure(name, at, last, reply.err) end
    elseif way == 'timed' and reply and reply ~= 0 and call('EXISTS', key) == 0 then
      signal('g' .. key)
    end
  elseif way == 'probe' then
    if call('EXISTS', key) == 1 then signal('x' .. key) end
  elseif way == 'give back' or call('PEXPIRETIME', key) > 0 then
    give_back(key, ARGV[last])
  else
    call('DEL', key)
  end
  at = last + 1
end
return now()
