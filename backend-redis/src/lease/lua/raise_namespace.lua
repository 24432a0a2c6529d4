-- Raises the floor of the names that have none of their own. Where a grant is named, only while it stands.
-- KEYS: namespace; then lease and floor of that grant.
-- ARGV: token (20 digits), then the token of that grant.
-- Answers 1 (raised), 0 (it was not lower), 2 (the grant is gone) or -1 (it is no token).
--include common.lua

if KEYS[2] then
  local record = get(KEYS[2])
  local held = type(record) == 'string' and string.sub(record, 36, 55) or ''
  if string.sub(held, 1, 1) == '-' then
    held = get(KEYS[3])
  end
  if held ~= ARGV[2] then
    return 2
  end
end

local namespace = get(KEYS[1])
if namespace and not is_token(namespace) then
  return -1
end
if namespace and namespace >= ARGV[1] then
  return 0
end
redis.call('SET', KEYS[1], ARGV[1])
return 1
