-- Deletes a watermark. The behaviour is FROZEN.
-- KEYS: 1 watermark
-- Reply: 1, or 0 if there is no such watermark
local existed = redis.call('DEL', KEYS[1])
if existed == 0 then
  -- Write anyway, so that `WAIT` also covers an earlier deletion on another connection.
  redis.call('HSET', KEYS[1], 'value', '0')
  redis.call('DEL', KEYS[1])
end
return existed
