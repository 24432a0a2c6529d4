-- Blocks until a bell is unlocked, or the time is over. Uncaught, each timeout would be an error in the server's log.
-- Two waiters can wait for each other if one has lost its place and rejoined.
-- The block's text is constant, because pg_stat_statements keeps an entry for each text of a DO.
--
-- $1 the bell  $2 at most so long, ms
SELECT set_config('lease_wait.bell', $1::text, true), set_config('lock_timeout', $2::text, true);
DO $$ BEGIN
    PERFORM pg_advisory_xact_lock_shared({bells}, current_setting('lease_wait.bell')::int);
EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
END $$
