-- Publishes the expiry times of keys into the stream: 0 for a key without one, and 1 for a key that does not exist.
-- Lua cannot represent times above 2^53.
-- ARGV: the beginning of the message, and the keys.
local call, parts = redis.call, { ARGV[1] }
for at = 2, #ARGV do
  local expires = call('PEXPIRETIME', ARGV[at])
  parts[at] = expires == -1 and '0' or expires == -2 and '1' or string.format('%d', math.min(expires, 2 ^ 53))
end
return call('PUBLISH', 'cfgserver:joined', table.concat(parts, ' '))
