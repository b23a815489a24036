-- Releases an exclusive string claim that has no helper keys. The behaviour is FROZEN.
-- KEYS: 1 base; ARGV: 1 the claim's initial value or just its token, 2 channel
-- Reply: 1, or 0 if there is no such claim, or {1, error} if the notification failed
local value = redis.pcall('GET', KEYS[1])
if value == ARGV[1] then
  -- A waiter would have changed the value, so no notification is needed.
  return redis.call('DEL', KEYS[1])
elseif type(value) == 'string' and string.sub(value, 1, 32) == string.sub(ARGV[1], 1, 32) then
  redis.call('DEL', KEYS[1])
  local published = redis.pcall('PUBLISH', ARGV[2], '')
  return type(published) == 'table' and { 1, published } or 1
end
return 0
