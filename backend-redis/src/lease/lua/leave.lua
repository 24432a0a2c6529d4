-- Removes a waiter from the queue, and notifies those whose turn that may bring.
-- KEYS: lease, queue.
-- ARGV: its ticket, then those that it would have in other modes.
--include queue.lua
--include notify.lua

local queue, ticket, at = read_queue(KEYS[2]), ARGV[1], nil
for _, candidate in ipairs(ARGV) do
  at = position(queue, candidate)
  if at then
    ticket = candidate
    break
  end
end
if at then
  queue = read_queue(KEYS[2], without(queue, at))
  write_queue(KEYS[2], queue)
  local is_reader_next = is_reader(string.sub(queue, 2, 9))
  if queue ~= '' and (at == 1 or (is_reader_next and not is_reader(ticket)) or string.find(ticket, '^%u')) then
    if redis.call('PTTL', KEYS[1]) == -2 or (is_reader_next and redis.pcall('GETRANGE', KEYS[1], '-1', '-1') == ' ') then
      notify_first(KEYS[1])
    end
  end
end
forget(KEYS[2], ticket)
return 0
