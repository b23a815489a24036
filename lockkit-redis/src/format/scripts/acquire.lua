-- Attempts to acquire a claim. Idempotent per token. The behaviour is FROZEN.
-- ARGV: 1 channel, 2 token, 3 mode (x, s, p<limit>), 4 TTL (ms), 5 stage (try, wait), 6 fair (0,
-- 1),
--       7 layout (string, hash, chain), 8 owner or '', 9 label
-- Reply: {1, fencing token} if granted; {0, ms until free or -1, holder fields...} if busy;
--        {-1, mode} if that mode is incompatible; {-2, type} if the key is not a lock
local channel, token, mode, ttl = ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4])
local will_wait, fair, layout, owner, label = ARGV[5] == 'wait', ARGV[6] == '1', ARGV[7], ARGV[8], ARGV[9]
local entry = mode .. token
local expires_at = now + ttl

local function leave_queue()
  redis.call('ZREM', queue, entry)
  redis.call('ZREM', queue_expiries, entry)
end

local function clear_writer_intent()
  if redis.call('GET', writer) == token then
    redis.call('DEL', writer)
  end
end

local function granted(fence)
  if fair then
    leave_queue()
    -- The next readers or permit waiters in the queue may also be able to acquire.
    if mode ~= 'x' and redis.call('EXISTS', queue) == 1 then
      wake(channel)
    end
  elseif mode == 'x' then
    clear_writer_intent()
  end
  return with_publish_error({ 1, fence })
end

local lock = read_lock()
if lock.kind == 'other' then
  return { -2, lock.key_type }
end

-- An earlier request with this token succeeded. Restart the TTL, but never shorten it.
if lock.kind == 'string' and lock.token == token then
  local fence = lock.form == 'f' and lock.number or now_us
  local value = token .. ':f:' .. digits(fence) .. ':' .. lock.label
  redis.call('SET', base, value, 'PX', math.max(ttl, redis.call('PTTL', base)))
  return granted(fence)
elseif lock.kind == 'hash' and lock.claims[token] then
  local claim = lock.claims[token]
  purge(lock)
  claim.expires = math.max(expires_at, claim.expires)
  redis.call('HSET', base, 't:' .. token,
    digits(claim.expires) .. ':' .. digits(claim.fence) .. ':' .. digits(claim.since) .. ':' .. claim.label)
  update_hash_expiry(lock.claims)
  return granted(claim.fence)
elseif lock.kind == 'zset' then
  local expires = tonumber(redis.call('ZSCORE', base, token) or 0)
  if expires > now then
    redis.call('ZADD', base, digits(math.max(expires_at, expires)), token)
    update_zset_expiry()
    return granted(claim_of(token).fence)
  end
end

-- Shared and exclusive claims can use the same key. Permits require the same limit on all claims.
local function is_incompatible(found)
  if found == mode then
    return false
  end
  return string.sub(found, 1, 1) == 'p' or string.sub(mode, 1, 1) == 'p'
end
if lock.live > 0 and is_incompatible(lock.mode) then
  return { -1, lock.mode }
end

-- Re-entry: the owner already holds the lock, possibly through another process.
if lock.kind == 'hash' and lock.live > 0 and owner ~= '' and lock.owner == owner
  and (mode == 'x' or mode == 's') then
  purge(lock)
  redis.call('HINCRBY', base, 'o:' .. owner, 1)
  redis.call('HSET', base, 't:' .. token,
    digits(expires_at) .. ':' .. digits(lock.fence) .. ':' .. digits(now) .. ':' .. label)
  lock.claims[token] = { expires = expires_at }
  update_hash_expiry(lock.claims)
  return granted(lock.fence)
end

-- Returns whether earlier waiters block this claim. A second value is the queue's mode, if that is
-- incompatible.
local function blocked_by_queue()
  purge_queue()
  local entries = redis.call('ZRANGE', queue, 0, 0)
  if entries[1] and is_incompatible(mode_of(entries[1])) then
    return false, mode_of(entries[1])
  end
  local ahead = redis.call('ZRANK', queue, entry) or redis.call('ZCARD', queue)
  if ahead == 0 then
    return false
  elseif mode == 'x' then
    return true
  elseif mode == 's' then
    -- Limit the scan. A reader further back is notified as the queue advances.
    if ahead > 64 then
      return true
    end
    for _, other in ipairs(redis.call('ZRANGE', queue, 0, ahead - 1)) do
      if mode_of(other) == 'x' then
        return true
      end
    end
    return false
  end
  return tonumber(string.sub(mode, 2)) - lock.live <= ahead
end

local function blocked_by_holder()
  if lock.live == 0 then
    return false
  elseif mode == 's' then
    return lock.mode ~= 's'
  elseif mode == 'x' then
    return true
  end
  return lock.live >= tonumber(string.sub(mode, 2))
end

local blocked, intent = blocked_by_holder(), false
if fair then
  local must_queue, other = blocked_by_queue()
  if other then
    return { -1, other }
  end
  blocked = blocked or must_queue
elseif mode == 's' and not blocked then
  local waiting_writer = redis.call('GET', writer)
  intent = waiting_writer and waiting_writer ~= token
  blocked = intent
end

if blocked then
  if will_wait then
    request_notification(lock)
  end
  if fair and will_wait then
    local ticket = redis.call('ZSCORE', queue, entry)
    if not ticket then
      local last = redis.call('ZRANGE', queue, -1, -1, 'WITHSCORES')
      ticket = math.max(now_us, tonumber(last[2] or 0) + 1)
      redis.call('ZADD', queue, digits(ticket), entry)
    end
    -- A crashed waiter blocks the queue for about one TTL, within limits. Live waiters refresh
    -- their entry with every attempt.
    local entry_ttl = math.min(math.max(ttl, 600), 2000)
    redis.call('ZADD', queue_expiries, digits(now + entry_ttl), entry)
    redis.call('PEXPIRE', queue, 2000)
    redis.call('PEXPIRE', queue_expiries, 2000)
  elseif mode == 'x' and will_wait and lock.mode == 's' then
    -- The intent marker blocks new readers, so that they cannot starve this writer.
    redis.call('SET', writer, token, 'PX', 2000)
  end
  local free_in = -1
  if intent then
    free_in = redis.call('PTTL', writer)
  elseif lock.live == 0 then
    local first = redis.call('ZRANGE', queue, 0, 0)[1]
    local entry_expiry = first and redis.call('ZSCORE', queue_expiries, first)
    free_in = entry_expiry and math.max(tonumber(entry_expiry) - now, 0) or -1
  elseif lock.kind == 'zset' and mode ~= 'x' then
    local first = redis.call('ZRANGEBYSCORE', base, '(' .. digits(now), '+inf', 'WITHSCORES', 'LIMIT', 0, 1)
    free_in = tonumber(first[2]) - now
  else
    free_in = redis.call('PTTL', base)
  end
  if lock.live == 0 then
    return { 0, free_in }
  end
  return { 0, free_in, unpack(describe(lock)) }
end

-- Grant the claim.
local last = tonumber(redis.call('HGET', info, 'last') or 0)
local fence = math.max(now_us, last + 1)
purge(lock)
if mode == 'x' then
  if lock.kind == 'zset' then
    redis.call('DEL', info)
  end
  if owner == '' and layout == 'string' then
    redis.call('SET', base, token .. ':f:' .. digits(fence) .. ':' .. label, 'PX', ttl)
  else
    redis.call('HSET', base, 'o:' .. (owner ~= '' and owner or token), 1)
    redis.call('HSET', base, 'f', digits(fence))
    redis.call('HSET', base, 't:' .. token,
      digits(expires_at) .. ':' .. digits(fence) .. ':' .. digits(now) .. ':' .. label)
    -- Redisson's read/write lock enters any hash that has no `mode` field. Its unlock then takes the
    -- fencing token for a reader count and loops over it, which freezes the server.
    redis.call('HSET', base, 'mode', 'write')
    redis.call('PEXPIRE', base, ttl)
  end
else
  if lock.live == 0 then
    -- Remove stale metadata, which remains if the base key was deleted manually.
    redis.call('DEL', info)
  end
  redis.call('ZADD', base, digits(expires_at), token)
  redis.call('HSET', info, 'mode', mode)
  redis.call('HSET', info, 'last', digits(fence))
  redis.call('HSET', info, 'c' .. token, digits(fence) .. ':' .. digits(now) .. ':' .. label)
  update_zset_expiry()
end
return granted(fence)
