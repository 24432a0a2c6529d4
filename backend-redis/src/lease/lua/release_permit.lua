-- Releases a permit as any lease, and wakes the waiter of its semaphore for whom there is room now. Not for a cluster.
-- KEYS: lease, the semaphore's queue.
-- ARGV: the start of the record (35 bytes); the terms of its request. Without them the first waiter is woken, who wakes the next.
local function release()
--include release.lua
end

local answer, terms = release(), ARGV[2]
local queue = answer == 1 and redis.pcall('GET', KEYS[2])
if not queue then
  return answer
end
--include queue.lua
--include notify.lua
queue = read_queue(KEYS[2], queue)
local ticket = string.sub(queue, 2, 9)
if terms and #queue > 22 then
--include permits.lua
  -- Those before it were woken when their permits became free.
  local room = survey()
  local _, _, _, tickets = waiters(KEYS[2], queue, nil, room)
  ticket = tickets[room] or ticket
end
if ticket ~= '' then
  notify(KEYS[2], ticket)
end
return answer
