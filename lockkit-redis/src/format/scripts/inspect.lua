-- Describes the holder of a key, without writing. The behaviour is FROZEN.
-- Reply: the result of `describe`, or nil if the key is not held
local lock = read_lock()
if lock.live == 0 then
  return false
end
return describe(lock, true)
