-- Wraps a script on a server that evicts keys with a TTL. The stored data are FROZEN.
-- `run` is the wrapped script. The last line calls one of the entry points at the end of this file.
-- KEYS: those of `run`, then the record key of each lock
-- ARGV: those of `run`, then the index of the server and the index of the slot, each possibly ''
--
-- A record is a hash without a TTL, so that it cannot be evicted. It has a copy of each claim:
--   <token> -> `expires:type:mode:fence:since:length of the owner:` followed by the owner and label
-- The type is that of the base key. A fence of 0 is unknown.
--
-- While the base key exists, it alone counts, because clients that keep no records also write it.
-- Otherwise a script first restores the recorded claims. Those that it must not restore still keep
-- rivals out until they expire or are released.
--
-- An index is a zset: record key -> when to check it for expired claims. Indexes only serve to delete
-- the records of crashed holders. They are not declared, because they are in other slots or often do
-- not exist, and a server that denies access to them must not fail the script.
local indexes = { ARGV[#ARGV - 1], ARGV[#ARGV] }
local args = { unpack(ARGV, 1, #ARGV - 2) }
local clock = redis.call('TIME')
local now = tonumber(clock[1]) * 1000 + math.floor(tonumber(clock[2]) / 1000)

-- How many records each new one checks. More than one, so that a backlog shrinks.
local SWEEP_LEN = 16
-- How long to postpone the check of a record that is out of reach, as during a slot migration.
local SWEEP_RETRY = 60000

local function digits(number)
  return string.format('%.0f', number)
end

-- A server that is out of memory rejects a write that allocates, unless the script has already written.
local function allow_writes(lock)
  redis.call('HDEL', lock.record, '')
end

-- Returns the unexpired claims of a record, and the tokens of the others.
local function read_record(record)
  local fields = redis.call('HGETALL', record)
  local live, expired = {}, {}
  for i = 1, #fields, 2 do
    local expires, key_type, mode, fence, since, length, rest =
      string.match(fields[i + 1], '^(%d+):(%a+):(%w+):(%d+):(%d+):(%d+):(.*)$')
    if expires and tonumber(expires) > now then
      live[#live + 1] = { token = fields[i], expires = tonumber(expires), key_type = key_type,
        mode = mode, fence = tonumber(fence), since = tonumber(since),
        owner = string.sub(rest, 1, tonumber(length)), label = string.sub(rest, tonumber(length) + 1) }
    else
      expired[#expired + 1] = fields[i]
    end
  end
  return live, expired
end

local function last_expiry(claims)
  local last = 0
  for _, claim in ipairs(claims) do
    last = math.max(last, claim.expires)
  end
  return last
end

-- Removes the expired claims of a record. Returns when the others have expired, or 0 if there are none.
local function purge_record(record)
  local live, expired = read_record(record)
  for _, token in ipairs(expired) do
    redis.call('HDEL', record, token)
  end
  return last_expiry(live)
end

local function sweep(index)
  for _, record in ipairs(redis.call('ZRANGEBYSCORE', index, '-inf', digits(now), 'LIMIT', 0, SWEEP_LEN)) do
    local is_reachable, expires = pcall(purge_record, record)
    if expires == 0 then
      redis.call('ZREM', index, record)
    else
      redis.call('ZADD', index, digits(is_reachable and expires or now + SWEEP_RETRY), record)
    end
  end
end

-- Uses the first index that the server allows. An earlier check that is already scheduled stays, so
-- that the expired claims of a busy lock are removed too.
local function add_to_index(lock, expires)
  for _, index in ipairs(indexes) do
    local scheduled = index ~= '' and redis.pcall('ZSCORE', index, lock.record)
    if index ~= '' and type(scheduled) ~= 'table' then
      if not scheduled or expires < tonumber(scheduled) then
        redis.call('ZADD', index, digits(expires), lock.record)
      end
      return sweep(index)
    end
  end
end

-- Returns whether the record had a claim of `token`.
local function forget(lock, token)
  if redis.call('HDEL', lock.record, token) == 0 then
    return false
  end
  if redis.call('EXISTS', lock.record) == 0 then
    for _, index in ipairs(indexes) do
      if index ~= '' and redis.pcall('ZREM', index, lock.record) == 1 then
        break
      end
    end
  end
  return true
end

-- Reads the claim of `token` from the base key; see common.lua.
local function read_claim(lock, token)
  local key_type = redis.call('TYPE', lock.base).ok
  local claim = { key_type = key_type, mode = 'x', owner = '' }
  if key_type == 'string' then
    local holder, form, number, label = string.match(redis.call('GET', lock.base), '^(%x+):([tfs]):(%d+):(.*)$')
    if holder == token then
      claim.expires, claim.label = now + redis.call('PTTL', lock.base), label
      claim.fence = form == 'f' and number or '0'
      claim.since = form == 's' and number or digits(form == 'f' and math.floor(number / 1000) or now)
    end
  elseif key_type == 'hash' then
    local fields = redis.call('HGETALL', lock.base)
    for i = 1, #fields, 2 do
      if fields[i] == 't:' .. token then
        claim.expires, claim.fence, claim.since, claim.label = string.match(fields[i + 1], '^(%d+):(%d+):(%d+):(.*)$')
      elseif string.sub(fields[i], 1, 2) == 'o:' then
        claim.owner = string.sub(fields[i], 3)
      end
    end
  elseif key_type == 'zset' and lock.info then
    claim.expires, claim.mode = redis.call('ZSCORE', lock.base, token), redis.call('HGET', lock.info, 'mode')
    claim.fence, claim.since, claim.label =
      string.match(redis.call('HGET', lock.info, 'c' .. token) or '', '^(%d+):(%d+):(.*)$')
  end
  claim.expires = tonumber(claim.expires or 0)
  return claim.expires > now and claim.mode and claim.fence and claim
end

-- Copies the claim of `token` to the record, if the base key has it. Returns whether it does.
local function save(lock, token)
  local claim = read_claim(lock, token)
  if not claim then
    return false
  end
  local fields = { digits(claim.expires), claim.key_type, claim.mode, claim.fence, claim.since,
    #claim.owner, claim.owner .. claim.label }
  allow_writes(lock)
  if redis.call('HSET', lock.record, token, table.concat(fields, ':')) == 1 then
    add_to_index(lock, claim.expires)
  end
  return true
end

-- Returns the recorded claims if the base key is missing, or is a zset without its metadata.
local function missing_claims(lock)
  local key_type = redis.call('TYPE', lock.base).ok
  if key_type == 'none' or (key_type == 'zset' and lock.info and redis.call('EXISTS', lock.info) == 0) then
    return read_record(lock.record), key_type
  end
  return {}, key_type
end

-- If the server has never evicted a key, the claims were deleted on purpose: by hand, or by the forced
-- release of a client that keeps no records. Their holders must then lose them. The counter can also
-- have been reset, so rivals still wait for the record.
local has_evicted
local function may_have_evicted()
  if has_evicted == nil then
    local stats = redis.pcall('INFO', 'stats')
    has_evicted = type(stats) ~= 'string' or string.match(stats, '\nevicted_keys:(%d+)') ~= '0'
  end
  return has_evicted
end

-- Claims of different holders meet in a record only if a client that keeps none has come between them.
local function can_restore(lock, claims, key_type)
  local first = claims[1]
  for _, claim in ipairs(claims) do
    if claim.key_type ~= first.key_type or claim.mode ~= first.mode or claim.owner ~= first.owner then
      return false
    end
  end
  if first.key_type == 'zset' then
    return lock.info and (first.mode == 's' or #claims <= tonumber(string.sub(first.mode, 2)))
  end
  return key_type == 'none' and (first.key_type == 'hash' or #claims == 1)
end

local function metadata(claim)
  return digits(claim.fence) .. ':' .. digits(claim.since) .. ':' .. claim.label
end

-- Restores the claims that have been evicted. Returns those that are still missing.
local function restore(lock)
  local claims, key_type = missing_claims(lock)
  local first = claims[1]
  if not first or not can_restore(lock, claims, key_type) or not may_have_evicted() then
    return claims
  end

  allow_writes(lock)
  local expires = last_expiry(claims)
  if first.key_type == 'string' then
    local number = first.fence > 0 and ':f:' .. digits(first.fence) or ':s:' .. digits(first.since)
    redis.call('SET', lock.base, first.token .. number .. ':' .. first.label, 'PX', digits(expires - now))
  elseif first.key_type == 'hash' then
    local last_fence = 0
    for _, claim in ipairs(claims) do
      last_fence = math.max(last_fence, claim.fence)
      redis.call('HSET', lock.base, 't:' .. claim.token, digits(claim.expires) .. ':' .. metadata(claim))
    end
    redis.call('HSET', lock.base, 'o:' .. first.owner, #claims, 'f', digits(last_fence), 'mode', 'write')
  else
    local last_fence = tonumber(redis.call('HGET', lock.info, 'last') or 0)
    redis.call('DEL', lock.info)
    for _, claim in ipairs(claims) do
      redis.call('ZADD', lock.base, digits(claim.expires), claim.token)
      redis.call('HSET', lock.info, 'c' .. claim.token, metadata(claim))
      last_fence = math.max(last_fence, claim.fence)
    end
    redis.call('HSET', lock.info, 'mode', first.mode, 'last', digits(last_fence))
    expires = tonumber(redis.call('ZRANGE', lock.base, -1, -1, 'WITHSCORES')[2])
    redis.call('PEXPIREAT', lock.info, digits(expires))
  end
  redis.call('PEXPIREAT', lock.base, digits(expires))
  return {}
end

-- Like `describe` in common.lua, for missing claims. The queue is as likely to be missing.
local function describe(claims)
  local first = claims[1]
  for _, claim in ipairs(claims) do
    if claim.fence < first.fence or (claim.fence == first.fence and claim.since < first.since) then
      first = claim
    end
  end
  local followers = 0
  for _, claim in ipairs(claims) do
    if claim.key_type == 'hash' and claim.owner == first.owner and claim.fence > first.fence then
      followers = followers + 1
    end
  end
  return { first.key_type, first.mode, #claims - followers, first.token, first.fence, first.label,
    math.max(now - first.since, 0), last_expiry(claims) - now, followers > 0 and followers or -1 }
end

-- The entry points. All but `renew_batch` concern one lock.
local keys = { unpack(KEYS, 1, #KEYS - 1) }
local lock = { base = keys[1], info = keys[2], record = KEYS[#KEYS] }
local entry = {}

function entry.acquire()
  local token, mode = args[2], args[3]
  local rivals = {}
  for _, claim in ipairs(restore(lock)) do
    if claim.token ~= token and not (mode == 's' and claim.mode == 's') then
      rivals[#rivals + 1] = claim
    end
  end
  if rivals[1] then
    return { 0, last_expiry(rivals) - now, unpack(describe(rivals)) }
  end
  local reply = run(keys, args)
  save(lock, token)
  return reply
end

function entry.set_expiry()
  restore(lock)
  local reply = run(keys, args)
  save(lock, args[1])
  return reply
end

function entry.renew_batch()
  local count = #KEYS / 2
  local locks = {}
  for i = 1, count do
    locks[i] = { base = KEYS[i], record = KEYS[count + i] }
    restore(locks[i])
  end
  local extended = run({ unpack(KEYS, 1, count) }, args)
  for i = 1, count do
    if extended[i] == 1 then
      save(locks[i], args[i + 1])
    end
  end
  return extended
end

function entry.resume()
  restore(lock)
  local reply = run(keys, args)
  if save(lock, args[2]) and args[1] ~= args[2] then
    forget(lock, args[1])
  end
  return reply
end

local function release(token, channel)
  restore(lock)
  local reply = run(keys, args)
  -- Waiters may have been waiting for the record alone.
  if forget(lock, token) and reply == 0 then
    redis.pcall('PUBLISH', channel, '')
  end
  return reply
end

function entry.release()
  return release(args[2], args[1])
end

function entry.release_plain()
  return release(string.sub(args[1], 1, 32), args[2])
end

function entry.force_release()
  local channel, selector, wanted = args[1], args[2], args[3]
  restore(lock)
  local reply = run(keys, args)
  if type(reply) == 'number' and reply < 0 then
    return reply
  end
  local removed = 0
  for _, claim in ipairs((read_record(lock.record))) do
    if selector == 'any' or wanted == (selector == 'token' and claim.token or digits(claim.fence)) then
      forget(lock, claim.token)
      removed = removed + 1
    end
  end
  if reply == 0 and removed > 0 then
    redis.pcall('PUBLISH', channel, '')
    return removed
  end
  return reply
end

-- Restores nothing, so that a user who may only read can inspect.
function entry.describe()
  local missing = missing_claims(lock)
  return missing[1] and describe(missing) or run(keys, args)
end
