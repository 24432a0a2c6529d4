-- A semaphore, by the terms of one request: the numbers of `Permits`, and what its permits' keys begin with. Those keys are not
-- declared, since there may be thousands. Follows queue.lua.
local count, capacity, usable, span, spared, permit_prefix = string.match(terms, '^(%d+) (%d+) (%d+) (%d+) (%d+) (.*)')
count, capacity, usable, spared = count + 0, capacity + 0, usable + 0, spared + 0

local function permit(index, what)
  return string.format('%s%d}:%s', permit_prefix, index, what)
end

-- How many permits could be granted, the free ones, and those of `owner`. Without an owner, also the taken one that expires
-- first, with its time left. After eight permits, it stops once `enough` could be granted even if all unread ones were taken.
local function survey(owner, enough)
  local free, own, taken, first, first_left = {}, {}, 0, nil, math.huge
  for index = 0, span - 1 do
    local found = redis.call(owner and 'GET' or 'PTTL', permit(index, 'l'))
    if found and found ~= -2 then
      taken = taken + 1
      if owner then
        own[#own + 1] = string.sub(found, 1, 34) == owner and index or nil
      elseif not first or (found >= 0 and found < first_left) then
        first, first_left = index, found < 0 and math.huge or found
      end
    elseif index < usable then
      free[#free + 1] = index
    end
    if enough and index >= 7 and #own == 0 and #free >= enough and capacity - taken - (span - 1 - index) >= enough then
      return enough, free, own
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
-- Stops once `enough` are owed.
local function waiters(key, queue, stop, enough)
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
    -- A waiter for the name's lock needs all permits.
    local all = string.find(gate, '"leasehold.lock":', 1, true) and math.max(capacity, 1)
    add(nil, all or tonumber(string.match(gate, '"leasehold%.permits":"(%d+)"') or 1), redis.call('PTTL', beside(key, 'l')))
  end
  while at and at < (stop or #queue) and not (enough and owed >= enough) do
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
