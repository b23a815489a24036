-- Raises a watermark, unless it is already higher. The behaviour is FROZEN.
-- KEYS: 1 watermark; ARGV: 1 the value in decimal, 2 optionally the only value that it may replace
-- Reply: the resulting value in decimal
-- The no-op deletion lets the script run when the server is out of memory; see renew.lua.
redis.call('HDEL', KEYS[1], '')
local value, wanted = redis.call('HGET', KEYS[1], 'value') or '0', ARGV[1]
-- Compare as text, because Lua's numbers are exact only up to 2^53.
local is_lower = #value < #wanted or (#value == #wanted and value < wanted)
if is_lower and string.match(value, '^%d+$') and value == (ARGV[2] or value) then
  value = wanted
end
-- Write even an unchanged value, because `WAIT` covers only the writes of its own connection.
redis.call('HSET', KEYS[1], 'value', value)
return value
