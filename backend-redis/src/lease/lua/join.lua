-- Appends a waiter to the queue or extends its entry, and marks the lease so that its release notifies.
-- KEYS: lease, queue.
-- ARGV: ticket, ttl of the entry in ms.
-- Answers how long the holder or an earlier waiter blocks the name in ms: 0 if it is this waiter's turn, -1 for ever.
--include queue.lua

local queue = read_queue(KEYS[2])
local entry = ';' .. ARGV[1] .. string.format('%013.0f', now_ms + ARGV[2])
local at = string.find(queue, ';' .. ARGV[1], 1, true)
if at then
  queue = string.sub(queue, 1, at - 1) .. entry .. string.sub(queue, at + 22)
elseif #queue < 22 * 4096 then
  queue = queue .. entry
end
write_queue(KEYS[2], queue)

local record = redis.call('GET', KEYS[1])
if not record then
  return string.sub(queue, 2, 9) ~= ARGV[1] and entry_left(queue, 1) or 0
end
if string.sub(record, 1, 2) == '1H' and string.sub(record, 35, 35) == '-' then
  redis.call('SET', KEYS[1], string.sub(record, 1, 34) .. '+' .. string.sub(record, 36), 'KEEPTTL')
end
return redis.call('PTTL', KEYS[1])
