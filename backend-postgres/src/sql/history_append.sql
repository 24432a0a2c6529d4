-- Adds a record to the audit trail, and deletes the oldest. The lower bound makes the planner use the index.
--
-- $1 name  $2 record  $3 how many records are kept
WITH added AS (
    INSERT INTO leasehold.history (name, record) VALUES ($1, $2) RETURNING id
)
DELETE FROM leasehold.history AS h WHERE h.id BETWEEN 0 AND (SELECT id FROM added) - $3
