-- Shows names as they are. Changes no grant.
-- KEYS: namespace, then lease, floor, note and queue for each.
-- ARGV: anything for a watcher: the grants are marked so that their releases notify, and no notes are read.
-- Answers the namespace's floor, then for each: 0 (none), 1 (a text) or 2 (of another type), the record, the
-- time left in ms, the floor, the note, the number of waiters.
--include common.lua
--include queue.lua

local namespace = get(KEYS[1])
local out = {type(namespace) == 'string' and namespace or ''}
for k = 2, #KEYS, 4 do
  local record, kind = get(KEYS[k]), 1
  if type(record) == 'table' then
    record, kind = '', 2
  elseif not record then
    record, kind = '', 0
  end
  local floor = get(KEYS[k + 1])
  if type(floor) == 'table' then
    floor = '?'
  end
  if ARGV[1] and string.sub(record, 1, 2) == '1H' and string.sub(record, 35, 35) == '-' then
    -- A server that is out of memory refuses this. The watcher then relies on its timer.
    redis.pcall('SET', KEYS[k], string.sub(record, 1, 34) .. '+' .. string.sub(record, 36), 'KEEPTTL')
  end
  local note = not ARGV[1] and get(KEYS[k + 2])
  if type(note) ~= 'string' then
    note = ''
  end
  local queue, waiting = read_queue(KEYS[k + 3]), 0
  for at = 1, #queue, 22 do
    waiting = waiting + (is_live(KEYS[k + 3], queue, at) and 1 or 0)
  end
  out[#out + 1] = {kind, record, kind == 0 and -2 or redis.call('PTTL', KEYS[k]), floor or '', note, waiting}
end
return out
