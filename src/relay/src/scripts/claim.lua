#!lua flags=allow-oom
-- Works on an instance that is full, too: its own writes go on to the other side.
-- KEYS: the mark, the names of unsettled keys.
-- ARGV of a claim: a stamp. It replaces that of the mark, so that no earlier relay changes anything. Returns the mark as it was.
-- ARGV of the first mark: the stamp of the claim or nothing if there was no mark, the new mark, and what to delete: 'names', 'all' or nothing.
local mark = redis.call('GET', KEYS[1])
local stamp, rest = string.match(mark or '', '^(%S*)(.*)$')
if #ARGV == 1 then
  if mark then redis.call('SET', KEYS[1], ARGV[1] .. rest) end
  return mark
end
if stamp ~= ARGV[1] then
  return redis.error_reply('GAP another relay has claimed this side')
end
if ARGV[3] == 'all' then redis.call('FLUSHDB', 'ASYNC') end
redis.call('SET', KEYS[1], ARGV[2])
if ARGV[3] == 'names' then redis.call('UNLINK', KEYS[2]) end
return 1
