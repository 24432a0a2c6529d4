-- Grants the name to a reader, alone or beside those who hold it, unless a writer waits before it.
-- KEYS: lease, floor, namespace, queue, readers, and perhaps the rival.
-- ARGV: ticket, fingerprint, then as for every attempt.
-- A refusal behind a writer also has the time for which it blocks in ms, and 1.
local ticket, fingerprint, ARGV = ARGV[1], ARGV[2], {unpack(ARGV, 3)}
--include grant.lua
--include readers.lua
local owner, time_ms = string.sub(ARGV[1], 3, 34), string.sub(now, 1, 13) + 0
local ends, text = time_ms + ARGV[2], ' ' .. fingerprint .. string.sub(ARGV[1], 56)

-- Joins the holders that `refusal` shows, if they are readers. One that is listed only asks again, and passes any writer.
local function join(refusal, is_behind)
  local record, floor = refusal[2], refusal[4]
  if not is_shared(record) then
    return refusal
  end
--include common.lua
  if floor ~= '' and not is_token(floor) then
    return {'bad', 'floor'}
  end
  local token = is_token(string.sub(record, 36, 55)) and string.sub(record, 36, 55) or floor
  local left, pages, was_left = relist(KEYS[5], record, owner, ends, text, time_ms)
  local is_refused = not left or (ARGV[5] or '') >= token or (is_behind and not was_left)
  -- A name that is only kept admits nobody, and is not shown as shared.
  if is_refused or string.find(pages[6], '\n000 ', 1, true) then
--include shown.lua
    refusal[2] = shown(KEYS[5], record)
    if is_refused or not is_shared(refusal[2]) then
      return refusal
    end
  end
  local namespace = not was_left and get(KEYS[3])
  if namespace and not is_token(namespace) then
    return {'bad', 'namespace'}
  end
  if not was_left and (string.sub(namespace or '', 5) == LAST or string.sub(floor, 5) == LAST) then
    return {'exhausted', now}
  end
  write_readers(KEYS[1], KEYS[5], left, pages)
  -- Readers that overlap can hold the name for ever without a renewal.
  local life, floor_left = ARGV[2] * 2 + ${FLOOR_TTL_MS}, redis.call('PTTL', KEYS[2])
  if floor_left >= 0 and floor_left * 2 < life then
    redis.call('PEXPIRE', KEYS[2], string.format('%.0f', life))
  end
  return {'granted', token, now, ''}
end

-- Also returns whether this is the first reader.
local function enter(mark)
  local record = readers_record(string.sub(ARGV[1], 1, 34) .. mark .. string.sub(ARGV[1], 36, 68), owner, now)
  local answer = grant(KEYS, record)
  if type(answer) == 'string' then
    answer = {'granted', answer, now, ''}
  elseif answer[1] ~= 'granted' then
    return answer[1] == 'held' and join(answer) or answer
  end
  local _, pages = relist(KEYS[5], record, owner, ends, text, time_ms, true)
  if type(redis.pcall('HSET', KEYS[5], unpack(pages))) == 'table' then
    -- Nobody could release a record without a list. The second call raises the error.
    redis.call('DEL', KEYS[1])
    redis.call('HSET', KEYS[5], unpack(pages))
  end
  redis.call('PEXPIRE', KEYS[5], ARGV[2])
  return answer, true
end

local queue, rival = redis.pcall('GET', KEYS[4]), KEYS[6]
if not queue then
  local answer = enter('-')
--include rival.lua
end
--include queue.lua
now_ms(clock)
queue = read_queue(KEYS[4], queue)
local at, writer = position(queue, ticket), first_writer(KEYS[4], queue)
local others = at and without(queue, at) or queue
local record, floor = redis.call('GET', KEYS[1]) or '', redis.pcall('GET', KEYS[2])
local answer, is_first
if writer and (not at or writer < at) then
  local left = redis.call('PTTL', KEYS[1])
  local blocked = (record == '' or is_shared(record)) and (entry_left(KEYS[4], queue, writer) or 1) or left
  answer = join({'held', record, left, type(floor) == 'string' and floor or '', blocked, 1}, true)
elseif is_shared(record) and type(floor) == 'string' and floor ~= '' then
  answer = join({'held', record, redis.call('PTTL', KEYS[1]), floor})
else
  answer, is_first = enter(others == '' and '-' or '+')
end
if answer[1] == 'granted' and at then
  write_queue(KEYS[4], others)
  forget(KEYS[4], ticket)
end
-- After an expiry, nobody has woken the other readers.
if is_first and redis.pcall('DEL', beside(KEYS[4], 't')) ~= 1 then
--include notify.lua
  notify_readers(KEYS[4], others, 1)
end
--include rival.lua
