-- Precedes acquire.lua. Stores an exclusive claim behind those of its own client. The behaviour is FROZEN.
-- ARGV: as in acquire.lua, with the layout `chain` and the client's random id as the owner
-- Reply: {2, fencing token, fencing token of the claim before it, holder fields...} if the claim is stored
--        but must wait. Otherwise as in acquire.lua, which handles every key that is not this client's chain.
if ARGV[7] == 'chain' then
  local token, owner = ARGV[2], ARGV[8]
  local lock = read_lock()
  if lock.kind == 'hash' and lock.live > 0 and lock.owner == owner then
    local claim = lock.claims[token]
    if not claim then
      -- The next holder may take its fencing token from the clock alone, so none may be ahead of it.
      for _, other in pairs(lock.claims) do
        if other.fence >= now_us then
          return { 0, 0, unpack(describe(lock)) }
        end
      end
      claim = { token = token, expires = 0, fence = now_us, since = now, label = ARGV[9] }
      redis.call('HINCRBY', base, 'o:' .. owner, 1)
      redis.call('HSET', base, 'f', digits(now_us))
      lock.claims[token], lock.live = claim, lock.live + 1
    end
    purge(lock)
    claim.expires = math.max(claim.expires, now + tonumber(ARGV[4]))
    redis.call('HSET', base, 't:' .. token,
      digits(claim.expires) .. ':' .. digits(claim.fence) .. ':' .. digits(claim.since) .. ':' .. claim.label)
    update_hash_expiry(lock.claims)

    local predecessor = 0
    for _, other in pairs(lock.claims) do
      if other.fence < claim.fence then
        predecessor = math.max(predecessor, other.fence)
      end
    end
    if predecessor == 0 then
      return { 1, claim.fence }
    end
    return { 2, claim.fence, predecessor, unpack(describe(lock)) }
  end
end
