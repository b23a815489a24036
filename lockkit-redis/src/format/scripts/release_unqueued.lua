-- Precedes common.lua and release.lua, whose set-up costs more than this whole case: an exclusive
-- string claim on a lock that has no queue and no writer-intent marker.
if ARGV[5] == 'x' and ARGV[4] == '' and redis.call('EXISTS', KEYS[3], KEYS[4], KEYS[5]) == 0 then
  local value = redis.pcall('GET', KEYS[1])
  if type(value) == 'string' and string.sub(value, 1, 35) == ARGV[2] .. ':f:' then
    redis.call('DEL', KEYS[1])
    local published = redis.pcall('PUBLISH', ARGV[1], '')
    return type(published) == 'table' and { 1, published } or 1
  end
end
