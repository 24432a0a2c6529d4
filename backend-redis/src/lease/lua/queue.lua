-- A queue is one text of 22 bytes per waiter: a semicolon, the ticket (8), the entry's expiry in ms since 1970 (13).
local queue_clock = redis.call('TIME')
local now_ms = queue_clock[1] * 1000 + math.floor(queue_clock[2] / 1000)

-- How long the entry at this position lives, in ms. An expiry too far ahead is garbage, or the clock was set back.
local function entry_left(queue, at)
  local left = (tonumber(string.sub(queue, at + 9, at + 21)) or 0) - now_ms
  return left > 0 and left <= ${ENTRY_TTL_MS} and left or nil
end

-- The queue from its first live entry on. A key that cannot be read is an empty queue: it only orders waiters.
local function read_queue(key)
  local queue, at = redis.pcall('GET', key), 1
  if type(queue) ~= 'string' then
    return ''
  end
  while at <= #queue and not entry_left(queue, at) do
    at = at + 22
  end
  return string.sub(queue, at)
end

local function write_queue(key, queue)
  if queue == '' then
    redis.call('DEL', key)
  else
    redis.call('SET', key, queue, 'PX', '${ENTRY_TTL_MS}')
  end
end

-- Publishes the ticket of the first waiter. Clients without a queue ignore the text, and an empty one wakes all waiters.
-- The queue's key is in the slot of the lease, and is not declared so that a release works while that slot is migrated.
local function notify_first(lease)
  local prefix = string.sub(lease, 1, -2)
  redis.call('PUBLISH', prefix .. 'c', string.sub(read_queue(prefix .. 'q'), 2, 9))
end
