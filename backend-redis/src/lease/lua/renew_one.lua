-- Renews one lease and touches no other key, for a slot that is being migrated: a node serves a script there only if
-- it has all the keys. The next ordinary renewal looks after the floor.
-- KEYS: lease.
-- ARGV: owner (34 bytes), ttl in ms.
-- Answers 1 (renewed) or 0 (gone).
if redis.call('GETRANGE', KEYS[1], '0', '33') ~= ARGV[1] then
  return 0
end
return redis.call('PEXPIRE', KEYS[1], ARGV[2])
