-- Extends an existing claim. Never creates or shortens one. The behaviour is FROZEN.
-- ARGV: 1 token, 2 TTL (ms), 3 fencing token or ''
-- Reply: 1, or 0 if there is no such claim
-- A server that is out of memory rejects a write that allocates, unless the script has already
-- written. Each such write is therefore preceded by one that does not allocate.
local token, ttl, fence = ARGV[1], tonumber(ARGV[2]), ARGV[3]
local expires_at = now + ttl
local lock = read_lock()
if lock.kind == 'string' and lock.token == token then
  local ttl_left = redis.call('PTTL', base)
  if lock.form == 't' then
    -- Store the fencing token or grant time, which the client did not know when it created the key.
    local form, number = 'f', fence
    if fence == '' then
      form, number = 's', digits(now + ttl_left - lock.number)
    end
    local value = token .. ':' .. form .. ':' .. number .. ':' .. lock.label
    redis.call('PEXPIRE', base, math.max(ttl, ttl_left))
    redis.call('SET', base, value, 'PX', math.max(ttl, ttl_left))
  elseif ttl_left < ttl then
    redis.call('PEXPIRE', base, ttl)
  end
  return 1
elseif lock.kind == 'hash' and lock.claims[token] then
  local claim = lock.claims[token]
  claim.expires = math.max(expires_at, claim.expires)
  redis.call('HDEL', base, '')
  redis.call('HSET', base, 't:' .. token,
    digits(claim.expires) .. ':' .. digits(claim.fence) .. ':' .. digits(claim.since) .. ':' .. claim.label)
  update_hash_expiry(lock.claims)
  return 1
elseif lock.kind == 'zset' then
  local expires = tonumber(redis.call('ZSCORE', base, token) or 0)
  if expires > now then
    redis.call('ZREM', base, '')
    redis.call('ZADD', base, digits(math.max(expires_at, expires)), token)
    update_zset_expiry()
    return 1
  end
end
return 0
