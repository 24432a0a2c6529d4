-- Shows names as they are. Changes no grant.
-- KEYS: namespace, then lease, floor, note, queue and readers for each.
-- ARGV: + for a watcher: the grants are marked so that their releases notify. Or for each name an owner (32 digits) that has lost
-- it: its note is read, and no list of readers.
-- Answers the namespace's floor, then for each: 0 (none), 1 (a text) or 2 (of another type), the record, the
-- time left in ms, the floor, the note, the number of waiters, and the record and time left of each reader.
--include common.lua
--include queue.lua
--include readers.lua
--include shown.lua

local namespace = get(KEYS[1])
local out = {type(namespace) == 'string' and namespace or ''}
for k = 2, #KEYS, 5 do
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
  if ARGV[1] == '+' and string.sub(record, 1, 2) == '1H' and string.sub(record, 35, 35) == '-' then
    -- A server that is out of memory refuses this. The watcher then relies on its timer.
    redis.pcall('SET', KEYS[k], string.sub(record, 1, 34) .. '+' .. string.sub(record, 36), 'KEEPTTL')
  end
  local owner = ARGV[1] ~= '+' and ARGV[(k + 3) / 5]
  local note = owner and redis.pcall('GET', KEYS[k + 2] .. owner)
  if owner and type(note) ~= 'string' then
    note = get(KEYS[k + 2])
  end
  if type(note) ~= 'string' then
    note = ''
  end
  local queue, waiting = read_queue(KEYS[k + 3]), 0
  for at = 1, #queue, 22 do
    waiting = waiting + (is_live(KEYS[k + 3], queue, at) and 1 or 0)
  end
  local readers = not owner and is_shared(record) and all_readers(KEYS[k + 4], record, now_ms(), '', {}) or {}
  for n, reader in ipairs(readers) do
    readers[n] = {as_record(record, reader[1], reader[3]), reader[2]}
  end
  local left = kind == 0 and -2 or redis.call('PTTL', KEYS[k])
  out[#out + 1] = {kind, shown(KEYS[k + 4], record), left, floor or '', note, waiting, readers}
end
return out
