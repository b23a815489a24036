-- Extends exclusive claims that a script has stored as strings. Never creates or shortens one.
-- KEYS: the base keys
-- ARGV: 1 TTL (ms), then one token per key
-- Reply: for each key 1, or 0 if it has no such claim. Only renew.lua recognizes every kind.
local ttl = tonumber(ARGV[1])
local extended = {}
for i, key in ipairs(KEYS) do
  -- A key of another type must not fail the whole batch.
  local value = redis.pcall('GET', key)
  extended[i] = 0
  if type(value) == 'string' and string.match(value, '^(%x+):[fs]:%d+:') == ARGV[i + 1] then
    if redis.call('PTTL', key) < ttl then
      redis.call('PEXPIRE', key, ARGV[1])
    end
    extended[i] = 1
  end
end
return extended
