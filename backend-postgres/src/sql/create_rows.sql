-- Gives names a free row, whose token is below every other, so that later statements can lock them.
--
-- $1 names
INSERT INTO leasehold.leases (name, token, token_at, expires_at, acquired_at)
SELECT name, 1, clock_timestamp(), 'epoch', clock_timestamp() FROM unnest($1::text[]) AS name
    ON CONFLICT (name) DO NOTHING
RETURNING set_config('synchronous_commit', 'off', true) AS unflushed
