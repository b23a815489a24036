-- Adds the fencing token to a string claim that was created without it. The behaviour is FROZEN.
-- KEYS: 1 base; ARGV: 1 token, 2 fencing token
-- Reply: 1, or 0 if there is nothing to write
local value = redis.pcall('GET', KEYS[1])
if type(value) ~= 'string' then
  return 0
end
local token, label = string.match(value, '^(%x+):t:%d+:(.*)$')
local ttl_left = redis.call('PTTL', KEYS[1])
if token ~= ARGV[1] or ttl_left <= 0 then
  return 0
end
redis.call('SET', KEYS[1], token .. ':f:' .. ARGV[2] .. ':' .. label, 'PX', ttl_left)
return 1
