-- Follows common.lua in the scripts that can shorten a claim. The behaviour is FROZEN.
-- Waiters sleep until the expiry that they last read, so they must hear of an earlier one. Call this
-- before the claim of `token` is changed to expire at `expires_at`.
local function notify_if_earlier(lock, token, expires_at, channel)
  local old
  if lock.kind == 'string' and lock.token == token then
    old = now + redis.call('PTTL', base)
  elseif lock.kind == 'hash' and lock.claims[token] then
    old = lock.claims[token].expires
  elseif lock.kind == 'zset' then
    old = tonumber(redis.call('ZSCORE', base, token) or 0)
  end
  if old and expires_at < old - 1000 then
    publish(channel, '')
  end
end
