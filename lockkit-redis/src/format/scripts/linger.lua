-- Sets the expiry of a claim that is detached or kept for `min_hold`. The behaviour is FROZEN.
-- ARGV: 1 token, 2 remaining time (ms), 3 Redisson's channel or '', 4 sharded (0, 1),
--       5 fencing token or '', 6 channel, 7 the owner of the client's chains or ''
-- Reply: 1, or 0 if there is no such claim, or -1 if its chain still has other claims
-- The no-op deletions let the script run when the server is out of memory; see renew.lua.
local token, remaining = ARGV[1], tonumber(ARGV[2])
local expires_at = now + remaining
local lock = read_lock()
if lock.kind == 'hash' and lock.claims[token] and lock.owner == ARGV[7] then
  if lock.live > 1 then
    return -1
  end
  -- The claim becomes its own owner, as resume.lua requires. No other one can then join it.
  redis.call('HDEL', base, '')
  purge(lock)
  redis.call('HDEL', base, 'o:' .. lock.owner)
  redis.call('HSET', base, 'o:' .. token, 1, 'f', digits(lock.claims[token].fence))
end
notify_if_earlier(lock, token, expires_at, ARGV[6])

if lock.kind == 'string' and lock.token == token then
  redis.call('PEXPIRE', base, remaining)
  if lock.form == 't' and ARGV[5] ~= '' then
    -- The claim may outlive its client, which alone knows the fencing token.
    redis.call('SET', base, token .. ':f:' .. ARGV[5] .. ':' .. lock.label, 'PX', remaining)
  end
  return with_publish_error(1)
elseif lock.kind == 'hash' and lock.claims[token] then
  local claim, notify_redisson = lock.claims[token], watch_for_redisson(ARGV[3], ARGV[4])
  redis.call('HDEL', base, '')
  redis.call('HSET', base, 't:' .. token,
    digits(expires_at) .. ':' .. digits(claim.fence) .. ':' .. digits(claim.since) .. ':' .. claim.label)
  claim.expires = expires_at
  update_hash_expiry(lock.claims)
  notify_redisson()
  return with_publish_error(1)
elseif lock.kind == 'zset' then
  local expires = tonumber(redis.call('ZSCORE', base, token) or 0)
  if expires > now then
    redis.call('ZREM', base, '')
    redis.call('ZADD', base, digits(expires_at), token)
    update_zset_expiry()
    return with_publish_error(1)
  end
end
return 0
