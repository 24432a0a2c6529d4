-- Grants permits of a semaphore, all or none, as `Facets::grants_permits` describes. Not for a cluster.
-- KEYS: lease and floor of the semaphore's queue, namespace, queue, the fenced values with the limit, and perhaps the rival.
-- ARGV: ticket, terms, `=` and the limit that they follow from (or empty), the holder information of the further permits,
-- 1 if the owner is known to hold nothing, then as for every attempt.
-- A grant also has the index and token of each permit. A refusal also has the time for which it lasts in ms, and the most that
-- an earlier waiter needs; it has nothing if the limit has changed.
local ticket, terms, limit, further, holds_nothing = ARGV[1], ARGV[2], ARGV[3], ARGV[4], ARGV[5] == '1'
local ARGV = {unpack(ARGV, 6)}
--include grant.lua
--include queue.lua
--include permits.lua

now_ms(clock)
local queue = read_queue(KEYS[4])
local at = position(queue, ticket)
local owed, largest, least_left = waiters(KEYS[4], queue, at)
owed = owed + spared
-- A waiter needs the exact room, to know whether to wake the next.
local room, free, chosen = survey(string.sub(ARGV[1], 1, 34), holds_nothing and not at and owed + count)
if #chosen ~= count then
  if limit ~= '' then
    local stored = redis.call('HGET', KEYS[5], 'limit')
    if not stored or string.sub(stored, 21) ~= string.sub(limit, 2) then
      return {'held'}
    end
  end
  if owed + count > room then
    local _, _, _, first, first_left = survey()
    local record = first and redis.call('GET', permit(first, 'l')) or ''
    local floor = first and redis.call('GET', permit(first, 'f')) or ''
    return {'held', record, first_left == math.huge and -1 or first_left, floor, blocked_for(first_left, least_left), largest}
  end
  chosen, room = {}, room - count
  for n = 1, count do
    chosen[n] = free[owed + n]
  end
end

local tokens, namespace = {}, ''
for n, index in ipairs(chosen) do
  local answer = grant({permit(index, 'l'), permit(index, 'f'), KEYS[3]}, n == 1 and ARGV[1] or string.sub(ARGV[1], 1, 68) .. further)
  if type(answer) == 'table' then
    if answer[1] ~= 'granted' then
      for earlier = 1, n - 1 do
        redis.call('DEL', permit(chosen[earlier], 'l'))
      end
      return answer
    end
    answer, namespace = answer[2], answer[4]
  end
  tokens[n] = {index, answer}
end
if at then
  queue = read_queue(KEYS[4], without(queue, at))
  write_queue(KEYS[4], queue)
  forget(KEYS[4], ticket)
  -- A client that takes permits one by one waits for the queue's lease, whether or not a permit is free.
  local head = string.sub(queue, 2, 9)
  if head ~= '' and (not string.find(head, '^%u') or needed_by(KEYS[4], head) <= room) then
--include notify.lua
    notify(KEYS[4], head)
  end
end
local answer, rival = {'granted', tokens[1] and tokens[1][2], now, namespace, tokens}, KEYS[6]
--include rival.lua
