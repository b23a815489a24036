-- Helpers that are prepended to most scripts. The behaviour is FROZEN, because different lockkit
-- versions share a server.
-- KEYS: 1 base, 2 info, 3 writer, 4 queue, 5 places
--
-- The base key has one of three types:
--   string  An exclusive claim, `token:form:number:label`. The form defines the number:
--           t = the initial TTL, with a leading 0 once a waiter wants a notification;
--           f = the fencing token; s = the grant time.
--           Any other string is a foreign lock, held through another library.
--   hash    The claims of one exclusive owner: `o:<owner>` -> count, `f` -> fencing token,
--           `t:<token>` -> `expires:fence:since:label`, `mode` -> `write`.
--           Re-entries share one fencing token. Claims with different ones are a *chain* of one client, in
--           which the lowest holds the key, and `f` is the highest.
--           A hash without `t:` fields is a foreign lock, such as Redisson's.
--   zset    Readers or permits: token -> expiry.
--
-- The helper keys:
--   info    Metadata of a zset: `mode`, `last` (the highest fencing token), and
--           `c<token>` -> `fence:since:label`.
--   writer  The intent marker of a waiting writer, which blocks new readers.
--   queue   The fair queue: `<mode><token>` -> arrival order.
--   places  The expiry of each queue entry.
--
-- Modes are x (exclusive), s (shared) and p<limit> (permit). Times use the server's clock and are
-- in milliseconds. Fencing tokens are in microseconds.
local base, info, writer, queue, queue_expiries = KEYS[1], KEYS[2], KEYS[3], KEYS[4], KEYS[5]
local clock = redis.call('TIME')
local now_us = tonumber(clock[1]) * 1000000 + tonumber(clock[2])
local now = math.floor(now_us / 1000)

-- Formats an integer. By default, Lua formats large numbers with an exponent.
local function digits(number)
  return string.format('%.0f', number)
end

local function read_string()
  local value = redis.call('GET', base)
  local token, form, number, label = string.match(value, '^(%x+):([tfs]):(%d+):(.*)$')
  if not token or #token ~= 32 then
    return { kind = 'foreign', mode = 'x', live = 1 }
  end
  return { kind = 'string', mode = 'x', live = 1, token = token, form = form,
    number = tonumber(number), raw_number = number, label = label }
end

local function read_hash()
  local fields = redis.call('HGETALL', base)
  local lock = { kind = 'hash', mode = 'x', live = 0, claims = {}, expired = {}, is_lockkit = false }
  for i = 1, #fields, 2 do
    local field_prefix, name = string.sub(fields[i], 1, 2), string.sub(fields[i], 3)
    if field_prefix == 'o:' then
      lock.owner = name
    elseif fields[i] == 'f' then
      lock.fence = tonumber(fields[i + 1])
    elseif field_prefix == 't:' then
      local expires, fence, since, label = string.match(fields[i + 1], '^(%d+):(%d+):(%d+):(.*)$')
      if expires then
        lock.is_lockkit = true
        if tonumber(expires) > now then
          lock.live = lock.live + 1
          lock.claims[name] = { token = name, expires = tonumber(expires),
            fence = tonumber(fence), since = tonumber(since), label = label }
        else
          lock.expired[#lock.expired + 1] = name
        end
      end
    end
  end
  if not lock.is_lockkit then
    return { kind = 'foreign', mode = 'x', live = 1 }
  end
  return lock
end

local function read_zset()
  local mode = redis.call('HGET', info, 'mode')
  if not mode then
    return { kind = 'other', key_type = 'zset', live = 0 }
  end
  return { kind = 'zset', mode = mode, live = redis.call('ZCOUNT', base, '(' .. digits(now), '+inf') }
end

-- Reads the base key without modifying it. `live` is the number of unexpired claims.
local function read_lock()
  local key_type = redis.call('TYPE', base).ok
  if key_type == 'none' then
    return { kind = 'none', live = 0 }
  elseif key_type == 'string' then
    return read_string()
  elseif key_type == 'hash' then
    return read_hash()
  elseif key_type == 'zset' then
    return read_zset()
  end
  return { kind = 'other', key_type = key_type, live = 0 }
end

-- Reads one claim of a zset.
local function claim_of(token)
  local expires = redis.call('ZSCORE', base, token)
  local metadata = redis.call('HGET', info, 'c' .. token)
  local fence, since, label = string.match(metadata or '', '^(%d+):(%d+):(.*)$')
  return { token = token, expires = tonumber(expires), fence = tonumber(fence or 0),
    since = tonumber(since or now), label = label or '' }
end

-- Returns the oldest claim of a hash or zset. For a large zset it returns an arbitrary claim unless
-- `exact` is set, so that attempts do not slow down with the number of readers.
local function oldest(lock, exact)
  local first
  local function consider(claim)
    if not first or claim.fence < first.fence
      or (claim.fence == first.fence and claim.since < first.since) then
      first = claim
    end
  end
  if lock.kind == 'hash' then
    for _, claim in pairs(lock.claims) do
      consider(claim)
    end
  else
    local limit = (exact or lock.live <= 32) and -1 or 0
    local tokens = redis.call('ZRANGEBYSCORE', base, '(' .. digits(now), '+inf', 'LIMIT', 0, limit == -1 and -1 or 1)
    for _, token in ipairs(tokens) do
      consider(claim_of(token))
    end
  end
  return first
end

-- The number of unexpired queue entries, or -1 if there are none.
local function waiting()
  local count = redis.call('ZCOUNT', queue_expiries, '(' .. digits(now), '+inf')
  return count > 0 and count or -1
end

-- Returns {kind, mode, holders, token, fencing token, label, held for, expires in, waiters}.
local function describe(lock, exact)
  local ttl_left = redis.call('PTTL', base)
  if ttl_left < 0 then
    ttl_left = -1
  end
  if lock.kind == 'foreign' then
    return { 'foreign', 'x', 1, '', 0, '', -1, ttl_left, waiting() }
  elseif lock.kind == 'string' then
    local fence, held = 0, -1
    if lock.form == 'f' then
      fence, held = lock.number, math.floor((now_us - lock.number) / 1000)
    elseif lock.form == 's' then
      held = now - lock.number
    elseif ttl_left >= 0 then
      held = lock.number - ttl_left
    end
    return { 'string', 'x', 1, lock.token, fence, lock.label, math.max(held, 0), ttl_left, waiting() }
  end
  local claim = oldest(lock, exact)
  local followers = 0
  for _, other in pairs(lock.claims or {}) do
    if other.fence > claim.fence then
      followers = followers + 1
    end
  end
  local waiters = followers > 0 and followers + math.max(waiting(), 0) or waiting()
  return { lock.kind, lock.mode, lock.live - followers, claim.token, claim.fence, claim.label,
    math.max(now - claim.since, 0), ttl_left, waiters }
end

-- Makes a zset and its metadata expire with the last claim, or deletes both if no claim is left.
local function update_zset_expiry()
  local last = redis.call('ZRANGE', base, -1, -1, 'WITHSCORES')
  if last[2] then
    -- The server may format a score with an exponent, but PEXPIREAT requires an integer.
    local expires_at = digits(tonumber(last[2]))
    redis.call('PEXPIREAT', base, expires_at)
    redis.call('PEXPIREAT', info, expires_at)
  else
    redis.call('DEL', base, info)
  end
end

-- Removes the expired claims of a zset or hash.
local function purge(lock)
  if lock.kind == 'zset' then
    while true do
      local expired = redis.call('ZRANGEBYSCORE', base, '-inf', digits(now), 'LIMIT', 0, 100)
      if #expired == 0 then
        break
      end
      for _, token in ipairs(expired) do
        redis.call('ZREM', base, token)
        redis.call('HDEL', info, 'c' .. token)
      end
    end
    if lock.live == 0 then
      redis.call('DEL', base)
    end
  elseif lock.kind == 'hash' then
    for _, token in ipairs(lock.expired) do
      redis.call('HDEL', base, 't:' .. token)
      if lock.owner then
        redis.call('HINCRBY', base, 'o:' .. lock.owner, -1)
      end
    end
    if lock.live == 0 then
      redis.call('DEL', base)
    end
  end
end

-- Makes a hash expire with its last claim. Redisson waits as long as the key exists, regardless of
-- its fields.
local function update_hash_expiry(claims)
  local last = 0
  for _, claim in pairs(claims) do
    last = math.max(last, claim.expires)
  end
  redis.call('PEXPIREAT', base, digits(last))
end

-- Removes up to 100 expired queue entries. Later calls remove the rest.
local function purge_queue()
  local expired = redis.call('ZRANGEBYSCORE', queue_expiries, '-inf', digits(now), 'LIMIT', 0, 100)
  for _, entry in ipairs(expired) do
    redis.call('ZREM', queue_expiries, entry)
    redis.call('ZREM', queue, entry)
  end
end

local function mode_of(entry)
  return string.sub(entry, 1, -33)
end

-- A failed notification must not fail the script, because Redis does not roll back its writes.
local publish_error
local function publish(channel, message)
  local result = redis.pcall('PUBLISH', channel, message)
  if type(result) == 'table' then
    publish_error = result
  end
end

-- Returns `reply`, or {reply, error} if a notification failed.
local function with_publish_error(reply)
  return publish_error and { reply, publish_error } or reply
end

-- Notifies the queued waiters that can now acquire the lock, or all waiters if there is no queue.
local function wake(channel)
  purge_queue()
  local entries = redis.call('ZRANGE', queue, 0, 63)
  if #entries == 0 then
    publish(channel, '')
    return
  end
  local lock = read_lock()
  local free = nil
  for position, entry in ipairs(entries) do
    local mode = mode_of(entry)
    if mode == 'x' then
      if lock.live > 0 or position > 1 then
        return
      end
    elseif mode == 's' then
      if lock.live > 0 and lock.mode ~= 's' then
        return
      end
    else
      free = free or (tonumber(string.sub(mode, 2)) - (lock.live > 0 and lock.live or 0))
      if free <= 0 or (lock.live > 0 and lock.mode ~= mode) then
        return
      end
      free = free - 1
    end
    publish(channel, string.sub(entry, -32))
    if mode == 'x' then
      return
    end
  end
end
