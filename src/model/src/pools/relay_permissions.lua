#!lua flags=no-writes,allow-stale
-- Returns the commands that a relay needs and the user may not run. The three data types stand for all writes that clients make.
local missing = {}
for _, words in ipairs({
  { 'SET', 'cfgserver:from:a', '' }, { 'SET', 'any key', '' }, { 'HSET', 'k', '', '' }, { 'SADD', 'k', '' }, { 'DEL', 'k' },
  { 'GET', 'k' }, { 'RESTORE', 'k', '0', '' }, { 'DUMP', 'k' }, { 'SCAN', '0' }, { 'PEXPIRETIME', 'k' }, { 'MEMORY', 'USAGE', 'k' },
  { 'TIME' }, { 'EVALSHA', '', '0' }, { 'SCRIPT', 'LOAD', '' }, { 'PSYNC', '?', '-1' }, { 'PUBLISH', 'cfgserver:joined', '' },
  { 'SUBSCRIBE', 'cfgserver:joined' }, { 'SUBSCRIBE', '__keyevent@0__:expired' }, { 'CONFIG', 'GET', 'a' }, { 'CONFIG', 'SET', 'a', '' },
}) do
  local is_known, is_permitted = pcall(redis.acl_check_cmd, unpack(words))
  -- A command with another name is unknown here.
  if is_known and not is_permitted and missing[#missing] ~= words[1] then missing[#missing + 1] = words[1] end
end
return table.concat(missing, ', ')
