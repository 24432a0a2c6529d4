-- Removes a waiter from the queue. If the name is free, the next waiter is notified.
-- KEYS: lease, queue.
-- ARGV: ticket.
--include queue.lua

local queue = read_queue(KEYS[2])
local at = string.find(queue, ';' .. ARGV[1], 1, true)
if at then
  write_queue(KEYS[2], string.sub(queue, 1, at - 1) .. string.sub(queue, at + 22))
  if at == 1 and #queue > 22 and redis.call('PTTL', KEYS[1]) == -2 then
    notify_first(KEYS[1])
  end
end
redis.pcall('DEL', heartbeat(KEYS[2], ARGV[1]))
return 0
