-- Passes a grant to another owner. The record keeps its waiter mark, token and time. A repeated call finds the new owner.
-- KEYS: lease, floor.
-- ARGV: old owner (34 bytes), the new owner's record, ttl in ms, floor's ttl in ms.
-- Answers the token, 0 when neither owner holds the name, or -1 when the token is unknown.
--include common.lua

local record = get(KEYS[1])
local owner, heir = type(record) == 'string' and string.sub(record, 1, 34), string.sub(ARGV[2], 1, 34)
if owner ~= ARGV[1] and owner ~= heir then
  return 0
end
local token = string.sub(record, 36, 55)
if not is_token(token) then
  token = get(KEYS[2])
end
if not is_token(token) then
  return -1
end
redis.call('SET', KEYS[1], heir .. string.sub(record, 35, 68) .. string.sub(ARGV[2], 69), 'PX', ARGV[3])
local left = redis.call('PTTL', KEYS[2])
if left >= 0 and left * 2 < tonumber(ARGV[4]) then
  redis.call('PEXPIRE', KEYS[2], ARGV[4])
end
if string.sub(record, 35, 35) == '+' then
--include queue.lua
  notify_first(KEYS[1])
end
return token
