-- Reads a watermark. The behaviour is FROZEN.
-- KEYS: 1 watermark
-- Reply: the value in decimal
-- The deletion changes nothing. It makes a read-only replica, which may be stale, reject the script.
redis.call('HDEL', KEYS[1], '')
return redis.call('HGET', KEYS[1], 'value') or '0'
