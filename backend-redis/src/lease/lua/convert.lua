-- Passes a grant to a reader. The record keeps its waiter mark, token and time. A repeated call finds the new owner.
-- KEYS: lease, floor, readers.
-- ARGV: old owner (34 bytes), the new owner's record, ttl in ms, floor's ttl in ms, the reader's fingerprint.
-- Answers the token, 0 when neither owner holds the name, or -1 when the token is unknown.
--include common.lua
--include readers.lua

local record = get(KEYS[1])
local owner, heir = type(record) == 'string' and string.sub(record, 1, 34), string.sub(ARGV[2], 1, 34)
local clock, reader = redis.call('TIME'), string.sub(heir, 3)
local time_ms = clock[1] * 1000 + math.floor(clock[2] / 1000)
local is_listed = owner and is_shared(record) and renew_reader(KEYS[1], KEYS[3], record, reader, ARGV[3], time_ms)
if owner ~= ARGV[1] and owner ~= heir and not is_listed then
  return 0
end
local token = string.sub(record, 36, 55)
if not is_token(token) then
  token = get(KEYS[2])
end
if not is_token(token) then
  return -1
end
if not is_listed then
  local shared = readers_record(record, reader, clock[1] .. clock[2])
  local text = ' ' .. ARGV[5] .. string.sub(record, 56, 68) .. string.sub(ARGV[2], 69)
  local _, pages = relist(KEYS[3], shared, reader, time_ms + ARGV[3], text, time_ms, true)
  -- The list first: if it is refused, the writer still holds the name.
  redis.call('HSET', KEYS[3], unpack(pages))
  redis.call('SET', KEYS[1], shared, 'PX', ARGV[3])
  redis.call('PEXPIRE', KEYS[3], ARGV[3])
end
local left = redis.call('PTTL', KEYS[2])
if left >= 0 and left * 2 < tonumber(ARGV[4]) then
  redis.call('PEXPIRE', KEYS[2], ARGV[4])
end
if string.sub(record, 35, 35) == '+' then
--include queue.lua
--include notify.lua
  notify_first(KEYS[1])
end
return token
