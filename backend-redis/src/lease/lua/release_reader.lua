-- Ends the grant of one reader. The record lasts as long as the longest of the others.
-- KEYS: lease, readers; then the floor, if the name stays taken after the last reader.
-- ARGV: owner (34 bytes); then for how long in ms, the start of a record without an owner (34 bytes), floor's ttl in ms.
-- Answers as release.lua does, and 3 when the name is taken otherwise than by readers.
--include readers.lua

local record = redis.call('GET', KEYS[1])
if not record or not is_shared(record) then
  return record and 3 or 0
end
local clock = redis.call('TIME')
local time_ms = clock[1] * 1000 + math.floor(clock[2] / 1000)
local left, pages, was_left = relist(KEYS[2], record, string.sub(ARGV[1], 3), 0, '', time_ms)
if not was_left then
  return 2
end
if left > 0 and not string.find(pages[6], '^\n000 %d+$') then
  write_readers(KEYS[1], KEYS[2], left, pages)
else
  redis.call('DEL', KEYS[1], KEYS[2])
  if left > 0 then
    redis.call('SET', KEYS[1], '${KEPT}' .. string.sub(record, 35, 68), 'PX', string.format('%.0f', left))
  end
  if KEYS[3] and tonumber(ARGV[2]) > left then
    redis.call('SET', KEYS[1], ARGV[3] .. string.sub(record, 35, 68), 'PX', ARGV[2])
    local floor_left = redis.call('PTTL', KEYS[3])
    if floor_left >= 0 and floor_left * 2 < tonumber(ARGV[4]) then
      redis.call('PEXPIRE', KEYS[3], ARGV[4])
    end
  end
end
-- A waiter also has to learn of an expiry that now precedes its next refresh, unless the difference is slight.
if string.sub(record, 35, 35) == '+' and (left <= 0 or (left < ${ENTRY_TTL_MS} / 3 and was_left - left > 100)) then
--include queue.lua
--include notify.lua
  notify_first(KEYS[1])
end
return 1
