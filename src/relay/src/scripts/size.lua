-- The beginning of the scripts that tell big keys from others: the elements and the bytes of a key that exists.
local call = redis.call
local counts = { hash = 'HLEN', list = 'LLEN', set = 'SCARD', zset = 'ZCARD', stream = 'XLEN' }
local function size_of(key, kind)
  if kind == 'string' then return 1, call('STRLEN', key) end
  return counts[kind] and call(counts[kind], key) or 1, call('MEMORY', 'USAGE', key)
end
