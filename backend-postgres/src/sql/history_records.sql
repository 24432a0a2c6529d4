-- The audit trail of the names that start with $1.
SELECT h.record FROM leasehold.history AS h WHERE starts_with(h.name, $1) ORDER BY h.id
