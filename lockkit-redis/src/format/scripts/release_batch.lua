-- Releases exclusive string claims whose values have not changed since their SET. A waiter would have
-- changed the value, so no notification is needed.
-- KEYS: the base keys; ARGV: one initial value per key
-- Reply: one character per key, 1 if it was deleted, or else 0
local deleted, flags = {}, {}
for i = 1, #KEYS do
  -- A key of another type must not fail the whole batch.
  if redis.pcall('GET', KEYS[i]) == ARGV[i] then
    deleted[#deleted + 1], flags[i] = KEYS[i], '1'
  else
    flags[i] = '0'
  end
end
if deleted[1] then
  redis.call('DEL', unpack(deleted))
end
return table.concat(flags)
