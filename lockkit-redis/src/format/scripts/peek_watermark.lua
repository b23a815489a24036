-- Reads a watermark for a user who may not write, and so cannot act on a stale value.
-- KEYS: 1 watermark
-- Reply: the value in decimal
return redis.call('HGET', KEYS[1], 'value') or '0'
