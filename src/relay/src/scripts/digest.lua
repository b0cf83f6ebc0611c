#!lua flags=no-writes
-- Returns 16 characters for each key, or none if it is absent. Equal values have different dumps if they were filled in another order.
-- ARGV: the most elements and bytes of a key whose members are read, and the keys. Of a larger key only the size counts, and
-- its digest begins with '#'.
-- The digest of a HyperLogLog, or of a value of a module, says nothing of the value, and begins with '?'.
local call, sha = redis.call, redis.sha1hex
local counts = { hash = 'HLEN', list = 'LLEN', set = 'SCARD', zset = 'ZCARD', stream = 'XLEN', string = 'STRLEN' }
local elements_max, bytes_max = tonumber(ARGV[1]), tonumber(ARGV[2])

-- A sum of the digests of the members: no order counts, and no locale.
local function unordered(words, step)
  local sum = 0
  for at = 1, #words, step do
    local member = step == 2 and #words[at] .. ':' .. words[at] .. words[at + 1] or words[at]
    sum = (sum + tonumber(string.sub(sha(member), 1, 7), 16) * 65536 + #member) % 4503599627370496
  end
  return string.format('%.0f', sum)
end

-- The instance serves nobody meanwhile: after so many members, or their worth in bytes, the other keys are left out.
local room = 5000

local OPAQUE = {}

local function content(key, kind)
  local size = counts[kind] and call(counts[kind], key) or 0
  room = room - (kind == 'string' and size / 500 or size)
  if kind == 'string' then
    local text = size <= bytes_max and call('GET', key)
    -- A HyperLogLog has a cache of its count, and two encodings.
    return text and string.sub(text, 1, 4) == 'HYLL' and OPAQUE or text or size
  elseif size > elements_max or call('MEMORY', 'USAGE', key) > 8 * bytes_max then
    return size
  elseif kind == 'hash' then
    return unordered(call('HGETALL', key), 2)
  elseif kind == 'set' then
    return unordered(call('SMEMBERS', key), 1)
  elseif kind == 'zset' then
    local words = call('ZRANGE', key, 0, -1, 'WITHSCORES')
    -- The last digits of a sum depend on the order of its terms, and releases print them differently.
    for at = 2, #words, 2 do words[at] = string.format('%.12g', tonumber(words[at]) or 0) end
    return unordered(words, 2)
  elseif kind == 'list' then
    return cmsgpack.pack(call('LRANGE', key, 0, -1))
  elseif kind == 'stream' then
    return cmsgpack.pack(call('XRANGE', key, '-', '+'))
  end
  return OPAQUE
end

local digests = {}
for at = 3, #ARGV do
  local key = ARGV[at]
  local kind = call('TYPE', key).ok
  local time = string.format(' %.0f ', math.min(call('PEXPIRETIME', key), 2 ^ 53))
  local value = kind ~= 'none' and content(key, kind)
  local prefix = type(value) == 'number' and '#' or ''
  digests[at - 2] = value and string.sub(value == OPAQUE and '?' .. sha(kind .. time) or prefix .. sha(kind .. time .. value), 1, 16) or ''
  if room <= 0 then break end
end
return digests
