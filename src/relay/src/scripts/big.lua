-- Returns how many of the keys are big. ARGV: the most elements and bytes of a key that is not, and the keys.
local elements_max, bytes_max, big = tonumber(ARGV[1]), tonumber(ARGV[2]), 0
for at = 3, #ARGV do
  local kind = call('TYPE', ARGV[at]).ok
  -- The others are copied member by member.
  if kind ~= 'none' and kind ~= 'hash' and kind ~= 'set' and kind ~= 'zset' then
    local elements, bytes = size_of(ARGV[at], kind)
    if elements > elements_max or bytes > bytes_max then big = big + 1 end
  end
end
return big
