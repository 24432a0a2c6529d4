-- A queue is one text of 22 bytes per waiter: a semicolon, the ticket (8), the entry's expiry in ms since 1970 (13).
-- A waiter also has a heartbeat: a key that it extends instead of rewriting the text, and that names its client's inbox.
-- Heartbeats are in the queue's slot but not declared, so every call on them may fail.
-- A ticket also shows the waiter's mode (tickets.rs): a reader's begins with g to v, and one for permits with a capital.
local queue_ms
-- A script that has read the clock passes it first.
local function now_ms(time)
  if not queue_ms then
    time = time or redis.call('TIME')
    queue_ms = time[1] * 1000 + math.floor(time[2] / 1000)
  end
  return queue_ms
end

-- An expiry too far ahead is garbage, or the clock was set back.
local function plausible(left)
  return type(left) == 'number' and left > 0 and left <= ${ENTRY_TTL_MS} and left or nil
end

-- Another key of the same name.
local function beside(key, what)
  return string.sub(key, 1, -2) .. what
end

local function heartbeat(key, ticket)
  return beside(key, 'w' .. ticket)
end

-- Removes the heartbeat, the waiter's note, and the number of permits that a waiter for several needs.
local function forget(key, ticket)
  redis.pcall('DEL', heartbeat(key, ticket), beside(key, 'i' .. ticket))
  if string.find(ticket, '^%u%u') then
    redis.pcall('DEL', beside(key, 'a' .. ticket))
  end
end

local function is_reader(ticket)
  return string.find(ticket, '^[g-v]')
end

local function position(queue, ticket)
  return (string.find(queue, ';' .. ticket, 1, true))
end

local function without(queue, at)
  return string.sub(queue, 1, at - 1) .. string.sub(queue, at + 22)
end

-- How long the entry at this position lives by its heartbeat, in ms.
local function heartbeat_left(key, queue, at)
  return plausible(redis.pcall('PTTL', heartbeat(key, string.sub(queue, at + 1, at + 8))))
end

-- The same by the text, which may lag behind.
local function written_left(queue, at)
  return plausible((string.match(queue, '^%d+', at + 9) or 0) - now_ms())
end

local function entry_left(key, queue, at)
  return heartbeat_left(key, queue, at) or written_left(queue, at)
end

local function is_live(key, queue, at)
  return written_left(queue, at) or heartbeat_left(key, queue, at)
end

-- The queue from its first live entry on. A key that cannot be read is an empty queue: it only orders waiters.
local function read_queue(key, known)
  local queue, at = known or redis.pcall('GET', key), 1
  if type(queue) ~= 'string' then
    return ''
  end
  while at <= #queue and not is_live(key, queue, at) do
    at = at + 22
  end
  return at == 1 and queue or string.sub(queue, at)
end

local function write_queue(key, queue)
  if queue == '' then
    redis.call('DEL', key)
  else
    redis.call('SET', key, queue, 'PX', '${ENTRY_TTL_MS}')
  end
end

-- The position of the first live entry that is not a reader's.
local function first_writer(key, queue)
  for at = 1, #queue, 22 do
    if string.find(queue, '^;[^g-v]', at) and is_live(key, queue, at) then
      return at
    end
  end
end
