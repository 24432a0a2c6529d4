-- Grants the name to one owner, or tells who has it. An ordinary grant is TIME, GET, SET, SET: while nobody else is
-- granted, the floor is the holder's token.
-- KEYS: lease, floor, namespace, queue, and perhaps the rival.
--include grant.lua

local written = ARGV[1]
local queue = redis.pcall('GET', KEYS[4])
if queue and redis.call('PTTL', KEYS[1]) == -2 then
--include queue.lua
  now_ms(clock)
  queue = read_queue(KEYS[4], queue)
  if queue ~= '' and string.sub(queue, 2, 9) ~= string.sub(written, 3, 10) then
    return {'held', entry_left(KEYS[4], queue, 1) or 1}
  end
  write_queue(KEYS[4], string.sub(queue, 23))
  forget(KEYS[4], string.sub(written, 3, 10))
  if #queue > 22 then
    written = string.sub(written, 1, 34) .. '+' .. string.sub(written, 36)
  end
end

local answer = grant(KEYS, written)
if type(answer) == 'table' and answer[1] == 'held' then
--include readers.lua
--include shown.lua
  -- Not declared, so that an ordinary grant has no key more. It only names the holder.
  answer[2] = shown(string.sub(KEYS[1], 1, -2) .. 'r', answer[2])
end
local rival = KEYS[5]
--include rival.lua
