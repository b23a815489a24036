-- Describes the holder like inspect.lua, and makes its release publish a notification. The behaviour
-- is FROZEN.
local lock = read_lock()
if lock.live == 0 then
  return false
end
request_notification(lock)
return describe(lock)
