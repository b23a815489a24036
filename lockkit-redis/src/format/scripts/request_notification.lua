-- Follows common.lua in the scripts of a waiter. The behaviour is FROZEN.
-- Changes the holder's value, because the release of an unchanged value publishes no notification.
local function request_notification(lock)
  if lock.form ~= 't' or string.sub(lock.raw_number, 1, 1) == '0' then
    return
  end
  local ttl_left = redis.call('PTTL', base)
  if ttl_left > 0 then
    -- This no-op write lets the next one succeed when the server is out of memory; see renew.lua.
    redis.call('PEXPIRE', base, ttl_left)
    redis.call('SET', base, lock.token .. ':t:0' .. lock.raw_number .. ':' .. lock.label, 'PX', ttl_left)
  end
end
