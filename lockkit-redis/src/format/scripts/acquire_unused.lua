-- Precedes common.lua and acquire.lua, whose set-up costs more than this whole case: an exclusive
-- string claim on a lock that has no keys at all.
if ARGV[3] == 'x' and ARGV[7] == 'string' and ARGV[8] == '' and redis.call('EXISTS', unpack(KEYS)) == 0 then
  local clock = redis.call('TIME')
  local fence = clock[1] .. string.sub('00000' .. clock[2], -6)
  redis.call('SET', KEYS[1], ARGV[2] .. ':f:' .. fence .. ':' .. ARGV[9], 'PX', ARGV[4])
  return { 1, tonumber(fence) }
end
