-- Whether a name is taken or has a waiter in the table of the other mode, which shares the fenced values.
--
-- $1 names  $2 the first name of a range  $3 its last
SELECT EXISTS (
    SELECT FROM leasehold.leases AS l
     WHERE (l.name = ANY ($1::text[]) OR l.name BETWEEN $2 AND $3)
       AND (l.expires_at > clock_timestamp() OR l.format <> 1
            OR EXISTS (SELECT FROM unnest(l.queue) AS e WHERE {is_live e})
           )
) AS is_used
