-- Wakes waiters. Follows queue.lua.

-- Returns whether the waiter's client has an inbox.
local function notify_inbox(key, ticket)
  local client = redis.pcall('GET', heartbeat(key, ticket))
  return type(client) == 'string'
    and redis.pcall('PUBLISH', string.match(key, '^[^{]*') .. '{?' .. client .. '}:c', ticket .. beside(key, ''))
end

local function notify(key, ticket)
  if not notify_inbox(key, ticket) then
    redis.call('PUBLISH', beside(key, 'c'), ticket)
  end
end

-- Notifies the readers from the position `from` up to the first writer. Returns whether there was one to notify.
local function notify_readers(key, queue, from)
  local has_notified = false
  for at = from, (first_writer(key, queue) or #queue) - 1, 22 do
    if is_live(key, queue, at) then
      notify(key, string.sub(queue, at + 1, at + 8))
      has_notified = true
    end
  end
  return has_notified
end

-- Notifies the first waiter in its client's inbox, and publishes its ticket, or else `text`, on the name's channel. Clients
-- without a queue ignore the ticket, and an empty text wakes all who listen there. Readers that follow a reader are notified too.
-- The queue's key is in the slot of the lease, and is not declared so that a release works while that slot is migrated.
local function notify_first(lease, text)
  local prefix = string.sub(lease, 1, -2)
  local key = prefix .. 'q'
  local head = redis.pcall('GETRANGE', key, '0', '21')
  if type(head) ~= 'string' or (head ~= '' and not written_left(head, 1)) then
    head = read_queue(key)
  end
  local ticket = string.sub(head, 2, 9)
  if ticket ~= '' then
    notify_inbox(key, ticket)
  end
  if is_reader(ticket) and notify_readers(key, read_queue(key), 23) then
    -- Tells the first of them to arrive that it need not wake the others.
    redis.pcall('SET', prefix .. 't', '', 'PX', '1000')
  end
  redis.call('PUBLISH', prefix .. 'c', text or ticket)
end
