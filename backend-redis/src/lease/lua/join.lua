-- Appends a waiter to the queue or extends its entry, and marks the lease so that its release notifies.
-- KEYS: lease, queue.
-- ARGV: ticket, ttl of the entry in ms, the ID of the client's inbox, the waiter's note or an empty text; for permits, the terms of the request.
-- Answers how long the holder or an earlier waiter blocks the name in ms: 0 if it is this waiter's turn, -1 for ever.
-- Then 1 if its turn may be announced on the name's channel only, because it or its predecessor has no heartbeat.
--include queue.lua

local function entry(ticket, left)
  return ';' .. ticket .. string.format('%013.0f', now_ms() + left)
end

local queue, longest = read_queue(KEYS[2]), 22 * 4096
local at, is_changed = position(queue, ARGV[1]), false
local has_heartbeat = not redis.pcall('SET', heartbeat(KEYS[2], ARGV[1]), ARGV[3], 'PX', ARGV[2]).err
if not has_heartbeat then
  if at then
    queue, is_changed = string.sub(queue, 1, at - 1) .. entry(ARGV[1], ARGV[2]) .. string.sub(queue, at + 22), true
  end
elseif at or #queue >= longest then
  -- One sweep serves all who refresh within a sixth of their ttl. They return after a third, so no live entry runs out.
  local last_sweep = string.sub(KEYS[2], 1, -2) .. 's'
  local left = plausible(redis.pcall('PTTL', last_sweep))
  if not left or ${ENTRY_TTL_MS} - left >= ARGV[2] / 6 then
    redis.pcall('SET', last_sweep, '', 'PX', '${ENTRY_TTL_MS}')
    -- Copies the heartbeats into the text, which is all that a script sees where they are refused, and drops the dead entries.
    local live = {}
    for other = 1, #queue, 22 do
      left = entry_left(KEYS[2], queue, other)
      live[#live + 1] = left and entry(string.sub(queue, other + 1, other + 8), left)
    end
    queue, is_changed = table.concat(live), true
    at = position(queue, ARGV[1])
  end
end
if not at and #queue < longest then
  at, queue, is_changed = #queue + 1, queue .. entry(ARGV[1], ARGV[2]), true
end
if is_changed then
  write_queue(KEYS[2], queue)
end
if ARGV[4] ~= '' and at and at <= 22 * ${LISTED_MAX} then
  -- Extending a note replicates fewer bytes than writing it again.
  local note = beside(KEYS[2], 'i' .. ARGV[1])
  if redis.pcall('PEXPIRE', note, ARGV[2]) == 0 then
    redis.pcall('SET', note, ARGV[4], 'PX', ARGV[2])
  end
end

local record, terms = redis.call('GET', KEYS[1]), ARGV[5]
if not record and at == 1 and not terms then
  return {0, 0}
end
local is_open = not record or string.sub(record, -1) == ' '
local is_told = has_heartbeat and at and (at == 1 or heartbeat_left(KEYS[2], queue, at - 22))
local needs_channel = at and not is_told and 1 or 0
if is_open and is_reader(ARGV[1]) then
  local writer = first_writer(KEYS[2], queue)
  return {writer and (not at or writer < at) and entry_left(KEYS[2], queue, writer) or 0, needs_channel}
end
if record and string.sub(record, 1, 2) == '1H' and string.sub(record, 35, 35) == '-' then
  redis.call('SET', KEYS[1], string.sub(record, 1, 34) .. '+' .. string.sub(record, 36), 'KEEPTTL')
end
if terms then
--include permits.lua
  if count > 1 then
    redis.call('SET', beside(KEYS[2], 'a' .. ARGV[1]), count, 'PX', ARGV[2])
  end
  local room, _, _, _, first_left = survey()
  local owed, _, least_left = waiters(KEYS[2], queue, at)
  return {owed + spared + count > room and blocked_for(first_left, least_left) or 0, needs_channel}
end
return {record and redis.call('PTTL', KEYS[1]) or entry_left(KEYS[2], queue, 1) or 0, needs_channel}
