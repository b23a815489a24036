-- Wakes Redisson's waiters. Follows common.lua in the scripts that end or shorten a claim.
--
-- A Redisson waiter sleeps for the TTL that it last saw, unless it receives a message. It must
-- therefore be notified whenever the base key is deleted or its expiry moves closer.

-- Returns a function that notifies Redisson if the script has deleted or shortened the base key
-- since this call. `channel` is the channel of RLock, or empty to notify no one.
local function watch_for_redisson(channel, sharded)
  if not channel or channel == '' then
    return function() end
  end
  local ttl_before = redis.call('PTTL', base)
  -- Sharded pub/sub and this constant both exist since Redis 7.0.
  local commands = sharded == '1' and redis.REDIS_VERSION_NUM and { 'PUBLISH', 'SPUBLISH' } or { 'PUBLISH' }
  local name = string.sub(channel, #'redisson_lock__channel:' + 1)

  -- Only an ACL denial is reported, as the command and the ACL pattern of its channel or key. Other
  -- failures, as during a slot migration, are temporary.
  local function try(command, target, ...)
    -- Since Redis 7.0, a script can check a permission without adding to `ACL LOG`.
    local checked, allowed = pcall(redis.acl_check_cmd, command, target, ...)
    if allowed or not checked then
      local result = redis.pcall(command, target, ...)
      local message = type(result) == 'table' and result.err
      if not message then
        return result
      elseif not string.find(message, 'ACL') and not string.find(message, 'user executing') then
        return
      end
    end
    local pattern = string.match(target, '^[^:]*') .. ':*'
    publish_error = publish_error or { err = 'REDISSON ' .. command .. ' ' .. pattern }
  end

  -- The message 0 wakes one waiter of each client, even one that is about to sleep. The message 1
  -- wakes all that are asleep.
  local function send(target, to_all)
    for _, command in ipairs(commands) do
      if to_all then
        try(command, target, '1')
      end
      try(command, target, '0')
    end
  end

  return function()
    local ttl = redis.call('PTTL', base)
    local deleted = ttl == -2 and ttl_before ~= -2
    -- Older servers let the clock advance during a script, which shortens the TTL slightly.
    local shortened = ttl >= 0 and ttl < ttl_before - 5
    if not deleted and not shortened then
      return
    end
    -- No message follows when the key expires, so every waiter must read a shortened TTL.
    send(channel, shortened)
    send('redisson_rwlock:' .. name, true)
    -- Each waiter of a fair lock has its own channel. The next holder is the first one whose queue
    -- entry has not timed out. These keys are not declared, so that the ACL may deny them.
    for _, thread in ipairs(try('LRANGE', 'redisson_lock_queue:' .. name, 0, 63) or {}) do
      send(channel .. ':' .. thread, false)
      local timeout = tonumber(try('ZSCORE', 'redisson_lock_timeout:' .. name, thread) or '')
      if deleted and timeout and timeout > now then
        break
      end
    end
  end
end

