-- A queue is one text of 22 bytes per waiter: a semicolon, the ticket (8), the entry's expiry in ms since 1970 (13).
-- A waiter also has a heartbeat: a key that it extends instead of rewriting the text, and that names its client's inbox.
-- Clients of 4ac1830 have none. Heartbeats are in the queue's slot but not declared, so every call on them may fail.
local queue_clock = redis.call('TIME')
local now_ms = queue_clock[1] * 1000 + math.floor(queue_clock[2] / 1000)

-- An expiry too far ahead is garbage, or the clock was set back.
local function plausible(left)
  return type(left) == 'number' and left > 0 and left <= ${ENTRY_TTL_MS} and left or nil
end

local function heartbeat(key, ticket)
  return string.sub(key, 1, -2) .. 'w' .. ticket
end

-- How long the entry at this position lives by its heartbeat, in ms.
local function heartbeat_left(key, queue, at)
  return plausible(redis.pcall('PTTL', heartbeat(key, string.sub(queue, at + 1, at + 8))))
end

-- The same by the text, which may lag behind.
local function written_left(queue, at)
  return plausible((tonumber(string.sub(queue, at + 9, at + 21)) or 0) - now_ms)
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

-- Notifies the first waiter in its client's inbox, and publishes its ticket, or else `text`, on the name's channel. Clients
-- without a queue ignore the ticket, and an empty text wakes all who listen there.
-- The queue's key is in the slot of the lease, and is not declared so that a release works while that slot is migrated.
local function notify_first(lease, text)
  local prefix = string.sub(lease, 1, -2)
  local key = prefix .. 'q'
  local head = redis.pcall('GETRANGE', key, '0', '21')
  if type(head) ~= 'string' or (head ~= '' and not written_left(head, 1)) then
    head = read_queue(key)
  end
  local ticket = string.sub(head, 2, 9)
  local client = ticket ~= '' and redis.pcall('GET', heartbeat(key, ticket))
  if type(client) == 'string' then
    redis.pcall('PUBLISH', string.match(lease, '^[^{]*') .. '{?' .. client .. '}:c', ticket .. prefix)
  end
  redis.call('PUBLISH', prefix .. 'c', text or ticket)
end
