-- Blocks until a bell is unlocked, or the time is over. Uncaught, each timeout would be an error in the server's log.
-- Two waiters can wait for each other if one has lost its place and rejoined.
--
-- $1 the bell  $2 at most so long, ms
DO $$ BEGIN
    PERFORM set_config('lock_timeout', $2::text, true), pg_advisory_xact_lock_shared({bells}, $1::int);
EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
END $$
