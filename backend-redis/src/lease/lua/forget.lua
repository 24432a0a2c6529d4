-- Removes a name's mark and fenced values, if the mark is the given one.
-- KEYS: mark, values.
-- ARGV: token (20 digits).
-- Answers 1 (removed) or 0.
--include common.lua

if get(KEYS[1]) ~= ARGV[1] then
  return 0
end
redis.call('DEL', KEYS[1], KEYS[2])
return 1
