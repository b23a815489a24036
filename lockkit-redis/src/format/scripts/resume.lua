-- Moves an unexpired claim to a new token and restarts its TTL. Never creates a claim. Idempotent
-- per new token. The behaviour is FROZEN.
-- ARGV: 1 old token, 2 new token, 3 mode (x, s, p<limit>), 4 TTL (ms), 5 label, 6 channel
-- Reply: as in acquire.lua: {1, fencing token} if resumed, or {0, -1} if there is no such claim
-- Each branch starts with a write that does not allocate; see renew.lua.
local from, token, mode, ttl, label = ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4]), ARGV[5]
local expires_at = now + ttl
local gone = { 0, -1 }

local function if_live(claim)
  return claim.expires and claim.expires > now and claim
end

local lock = read_lock()
if lock.mode ~= mode then
  return gone
end
notify_if_earlier(lock, from, expires_at, ARGV[6])
if lock.kind == 'string' and (lock.token == token or lock.token == from) then
  -- The fencing token is missing if the claim had none, or if a failover lost that write. The
  -- current time also lies between the previous holder's fencing token and the next one's.
  local fence = lock.form == 'f' and lock.number or now_us
  redis.call('PEXPIRE', base, ttl)
  redis.call('SET', base, token .. ':f:' .. digits(fence) .. ':' .. label, 'PX', ttl)
  return { 1, fence }
elseif lock.kind == 'hash' then
  -- A claim without an owner is stored as its own owner. Other claims cannot be resumed.
  local claim = lock.claims[token] or lock.claims[from]
  if claim and lock.owner == claim.token and lock.live == 1 then
    purge(lock)
    redis.call('HDEL', base, 'o:' .. claim.token, 't:' .. claim.token)
    redis.call('HSET', base, 'o:' .. token, 1, 't:' .. token,
      digits(expires_at) .. ':' .. digits(claim.fence) .. ':' .. digits(claim.since) .. ':' .. label)
    redis.call('PEXPIRE', base, ttl)
    return { 1, claim.fence }
  end
elseif lock.kind == 'zset' then
  local claim = if_live(claim_of(token)) or if_live(claim_of(from))
  if claim then
    redis.call('ZREM', base, claim.token)
    redis.call('HDEL', info, 'c' .. claim.token)
    redis.call('ZADD', base, digits(expires_at), token)
    redis.call('HSET', info, 'c' .. token, digits(claim.fence) .. ':' .. digits(claim.since) .. ':' .. label)
    update_zset_expiry()
    return { 1, claim.fence }
  end
end
return gone
