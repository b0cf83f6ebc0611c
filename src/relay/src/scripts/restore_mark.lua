#!lua flags=allow-oom
-- Restores an evicted mark. After the deadline its value may be outdated: another keeper may have restored it meanwhile.
-- KEYS: the mark. ARGV: its last value, and the deadline in seconds.
if tonumber(redis.call('TIME')[1]) > tonumber(ARGV[2]) then return 0 end
return redis.call('SETNX', KEYS[1], ARGV[1])
