-- The columns that describe a grant. Statements include them by a placeholder, for their own alias.
l.name, l.format, l.owner, l.token, l.info,
CASE WHEN isfinite(l.expires_at) THEN
    LEAST(extract(epoch FROM l.expires_at - clock_timestamp()) * 1000000, 9000000000000000000)::bigint
END AS remaining_us,
(extract(epoch FROM l.acquired_at) * 1000)::bigint AS acquired_ms
