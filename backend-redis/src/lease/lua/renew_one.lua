-- Renews one lease and touches no other key, for a slot that is being migrated: a node serves a script there only if
-- it has all the keys. The next ordinary renewal looks after the floor.
-- KEYS: lease.
-- ARGV: owner (34 bytes), ttl in ms; for a reader that renew_reader.lua has extended, the start of the readers' record.
-- Answers 1 (renewed), 0 (gone), or that start if readers hold the name.
local start = redis.call('GETRANGE', KEYS[1], '0', '33')
if start ~= (ARGV[3] or ARGV[1]) then
  return redis.call('GETRANGE', KEYS[1], '-1', '-1') == ' ' and start or 0
end
if ARGV[3] and redis.call('PTTL', KEYS[1]) > tonumber(ARGV[2]) then
  return 1
end
return redis.call('PEXPIRE', KEYS[1], ARGV[2])
