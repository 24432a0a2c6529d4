-- Takes a name for the rest of the caller's transaction, or refuses. The lock ends with the transaction; the token is
-- written with whatever the transaction writes.
--
-- $1 name
-- Returns one row: the token, or NULL; whether there is a floor for tokens; whether the name has a row, and its layout.
-- A second statement returns whether a permit is taken. Its snapshot shows those that were granted before the claim.
WITH seen AS MATERIALIZED (
    SELECT l.*, l.expires_at > clock_timestamp() AS live FROM leasehold.locks AS l WHERE l.name = $1
), base AS MATERIALIZED (
    SELECT (SELECT m.value FROM leasehold.meta AS m WHERE m.key = 'floor' AND m.value >= 0) AS floor
), locked AS MATERIALIZED (
    SELECT s.id, pg_try_advisory_xact_lock('leasehold.locks'::regclass::oid::int, s.id) AS got
      FROM seen AS s
     WHERE s.format = 1 AND NOT s.live AND NOT {is_permit_taken}
       AND NOT EXISTS (SELECT FROM leasehold.leases AS r
                        WHERE r.name = $1 AND (r.expires_at > clock_timestamp() OR r.format <> 1))
), wanted AS (
    SELECT GREATEST(s.token, b.floor) AS high FROM seen AS s, base AS b, locked AS k WHERE k.got AND b.floor IS NOT NULL
), {claim}, granted AS (
    -- The row's token as it is when its lock was given: it may have been waited for.
    UPDATE leasehold.locks AS l
       SET token = CASE WHEN l.token < c.token THEN c.token
                        WHEN l.token & 4503599627370495 <> 4503599627370495 THEN l.token + 1 END,
           token_at = clock_timestamp()
      FROM locked AS k, claimed AS c
     WHERE l.id = k.id AND l.format = 1 AND l.expires_at <= clock_timestamp()
 RETURNING l.token
)
SELECT (SELECT g.token FROM granted AS g) AS granted,
       (SELECT b.floor IS NOT NULL FROM base AS b) AS prepared,
       EXISTS (SELECT FROM seen) AS present,
       coalesce((SELECT s.format FROM seen AS s), 1::smallint) AS format;
SELECT {is_permit_taken}
