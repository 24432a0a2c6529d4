-- Folds the floors of free names into the namespace's, which an acquire reads where a name has none.
-- KEYS: namespace, then lease and floor for each.
-- ARGV: how far a floor must be behind the clock, in µs.
-- Answers the number of removed floors, or -1 (the namespace's is no token).
--include common.lua

local clock = redis.call('TIME')
local now = string.format('%010d%06d', clock[1], clock[2])
local namespace = get(KEYS[1])
if namespace and not is_token(namespace) then
  return -1
end
-- A sealed namespace stays as it is.
if namespace and not after(namespace, now) then
  return 0
end
local old = namespace or '00000000000000000000'
-- A later epoch, or a token ahead of the clock, would spread to all names.
local native, limit = string.sub(old, 5), tonumber(now) - tonumber(ARGV[1])
-- If it is ahead itself, tokens count on from it, so those just above it go too. Near the end of its epoch they may be seals.
if native > now and native < '4' then
  limit = tonumber(native) + 1000000
end
local last = string.sub(old, 1, 4) .. string.format('%016.0f', limit)
local highest, floors, absent = old, {}, nil
for k = 2, #KEYS, 2 do
  local floor = get(KEYS[k + 1])
  if is_token(floor) and (floor <= old or floor <= last) and redis.call('PTTL', KEYS[k]) == -2 then
    floors[#floors + 1], absent = KEYS[k + 1], KEYS[k]
    if floor > highest then
      highest = floor
    end
  end
end
if not absent then
  return 0
end
if highest ~= old then
  -- Removes nothing. A server that is out of memory accepts SET only from a script that has already written.
  redis.call('DEL', absent)
  redis.call('SET', KEYS[1], highest)
end
return redis.call('DEL', unpack(floors))
