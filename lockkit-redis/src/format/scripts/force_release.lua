-- Removes all claims of a key, or those that match a selector. The behaviour is FROZEN.
-- ARGV: 1 channel, 2 selector (any, token, fence), 3 value to match, 4 Redisson's channel or '',
--       5 sharded (0, 1), 6 keep a foreign key that has no expiry (0, 1)
-- Reply: the number of removed claims, -3 if the holder's fencing token is not stored yet, or -4 if
--        a foreign key was kept
local channel, selector, wanted = ARGV[1], ARGV[2], ARGV[3]
local lock = read_lock()
if lock.kind == 'other' then
  return 0
end
local notify_redisson = watch_for_redisson(ARGV[4], ARGV[5])
purge(lock)
local function matches(token, fence)
  return selector == 'any' or (selector == 'token' and token == wanted)
    or (selector == 'fence' and fence and digits(fence) == wanted)
end
local removed = 0
if lock.kind == 'foreign' then
  if selector == 'any' then
    if ARGV[6] == '1' and redis.call('PTTL', base) == -1 then
      return -4
    end
    redis.call('DEL', base)
    removed = 1
  end
elseif lock.kind == 'string' then
  if selector == 'fence' and lock.form == 't' then
    return -3
  end
  if matches(lock.token, lock.form == 'f' and lock.number) then
    redis.call('DEL', base)
    removed = 1
  end
elseif lock.kind == 'hash' then
  for token, claim in pairs(lock.claims) do
    if matches(token, claim.fence) then
      redis.call('HDEL', base, 't:' .. token)
      redis.call('HINCRBY', base, 'o:' .. lock.owner, -1)
      lock.claims[token] = nil
      removed = removed + 1
    end
  end
  if removed == lock.live then
    redis.call('DEL', base)
  elseif removed > 0 then
    update_hash_expiry(lock.claims)
  end
elseif lock.kind == 'zset' and lock.live > 0 then
  local tokens = redis.call('ZRANGE', base, 0, -1)
  for _, token in ipairs(tokens) do
    if matches(token, claim_of(token).fence) then
      redis.call('ZREM', base, token)
      redis.call('HDEL', info, 'c' .. token)
      removed = removed + 1
    end
  end
  update_zset_expiry()
end
if removed > 0 then
  wake(channel)
end
notify_redisson()
return with_publish_error(removed)
