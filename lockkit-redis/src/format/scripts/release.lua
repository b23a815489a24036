-- Removes a token's claim, queue entry and writer-intent marker, whichever exist. The behaviour is
-- FROZEN.
-- ARGV: 1 channel, 2 token, 3 fair (0, 1), 4 Redisson's channel or '', 5 mode, 6 sharded (0, 1)
-- Reply: 1, or 0 if there was no claim
local channel, token = ARGV[1], ARGV[2]
local lock = read_lock()
-- Redisson waits only for a hash. It fails on the other types.
local notify_redisson = watch_for_redisson(lock.kind == 'hash' and ARGV[4], ARGV[6])
local freed, waiter_removed, is_passed_on = 0, false, false
if lock.kind == 'string' and lock.token == token then
  redis.call('DEL', base)
  freed = 1
elseif lock.kind == 'hash' then
  purge(lock)
  if lock.claims[token] then
    freed = 1
    if lock.live == 1 then
      redis.call('DEL', base)
    else
      redis.call('HDEL', base, 't:' .. token)
      redis.call('HINCRBY', base, 'o:' .. lock.owner, -1)
      local released = lock.claims[token]
      lock.claims[token] = nil
      -- A chain keeps the key, so waiters have nothing to gain unless it now expires earlier.
      for _, claim in pairs(lock.claims) do
        is_passed_on = is_passed_on or (claim.fence ~= released.fence and claim.expires >= released.expires)
      end
      update_hash_expiry(lock.claims)
    end
  end
elseif lock.kind == 'zset' then
  purge(lock)
  local removed = redis.call('ZREM', base, token)
  redis.call('HDEL', info, 'c' .. token)
  update_zset_expiry()
  freed = removed
elseif lock.kind == 'other' then
  -- This may be a zset of claims whose metadata key was deleted.
  local removed = redis.pcall('ZREM', base, token)
  freed = type(removed) == 'number' and removed or 0
end
if redis.call('GET', writer) == token then
  redis.call('DEL', writer)
  waiter_removed = true
end
-- Remove the queue entry, in whichever mode it was created.
if redis.call('EXISTS', queue) == 1 then
  for _, mode in ipairs({ 'x', 's', ARGV[5] }) do
    if redis.call('ZREM', queue, mode .. token) == 1 then
      redis.call('ZREM', queue_expiries, mode .. token)
      waiter_removed = true
    end
  end
end
if (freed == 1 and not is_passed_on) or waiter_removed then
  wake(channel)
end
notify_redisson()
return with_publish_error(freed)
