-- Extends a reader in the list alone, for a slot that is being migrated. The record is extended afterwards.
-- KEYS: readers.
-- ARGV: owner (34 bytes), ttl in ms, the start of the readers' record (34 bytes).
-- Answers 1 (renewed) or 0 (gone).
--include readers.lua

local clock = redis.call('TIME')
local time_ms = clock[1] * 1000 + math.floor(clock[2] / 1000)
return renew_reader(KEYS[1], KEYS[1], ARGV[3], string.sub(ARGV[1], 3), ARGV[2], time_ms) and 1 or 0
