-- A semaphore, by the terms of one request: the numbers of `Permits`, and what its permits' keys begin with. Those keys are not
-- declared, since there may be thousands. Follows queue.lua.
local count, capacity, usable, span, spared, permit_prefix = string.match(terms, '^(%d+) (%d+) (%d+) (%d+) (%d+) (.*)')
count, capacity, usable, spared = tonumber(count), tonumber(capacity), tonumber(usable), tonumber(spared)

local function permit(index, what)
  return permit_prefix .. index .. '}:' .. what
end

-- How many permits could be granted, the free ones, those of `owner`, and the taken one that expires first with its time left.
local function survey(owner)
  local free, own, taken, first, first_left = {}, {}, 0, nil, math.huge
  for index = 0, span - 1 do
    local key = permit(index, 'l')
    local left = redis.call('PTTL', key)
    if left ~= -2 then
      taken = taken + 1
      left = left < 0 and math.huge or left
      if not first or left < first_left then
        first, first_left = index, left
      end
      if owner and redis.call('GETRANGE', key, '0', '33') == owner then
        own[#own + 1] = index
      end
    elseif index < usable then
      free[#free + 1] = index
    end
  end
  return math.min(#free, capacity - taken), free, own, first, first_left
end

local function needed_by(key, ticket)
  local stored = string.find(ticket, '^%u%u') and redis.pcall('GET', beside(key, 'a' .. ticket))
  return type(stored) == 'string' and tonumber(stored) or 1
end

-- The waiters before the position `stop`, of whom the holder of the queue's lease is the first. Returns how many permits are owed
-- to them, the most that one needs, the least time left of one, and their tickets by the permits that are owed up to them.
local function waiters(key, queue, stop)
  local owed, largest, least_left, tickets = 0, 0, math.huge, {}
  local function add(ticket, needed, left)
    largest, least_left = math.max(largest, needed), math.min(least_left, left < 0 and math.huge or left)
    if needed <= capacity then
      owed = owed + needed
      tickets[owed] = ticket
    end
  end
  local gate, at = redis.call('GET', beside(key, 'l')), 1
  if gate then
    add(nil, tonumber(string.match(gate, '"leasehold%.permits":"(%d+)"') or 1), redis.call('PTTL', beside(key, 'l')))
  end
  while at and at < (stop or #queue) do
    local ticket, left = string.sub(queue, at + 1, at + 8), is_live(key, queue, at)
    if left then
      add(ticket, needed_by(key, ticket), left)
    end
    at = at + 22
    -- Once all permits are owed, only a larger need changes the result.
    if owed > capacity then
      at = string.find(queue, ';%u%u', at)
    end
  end
  return owed, largest, least_left, tickets
end

-- How long a refusal lasts unless somebody renews or releases, in ms.
local function blocked_for(permit_left, waiter_left)
  local left = math.min(permit_left, waiter_left)
  return left == math.huge and ${ENTRY_TTL_MS} or math.max(left, 1)
end
