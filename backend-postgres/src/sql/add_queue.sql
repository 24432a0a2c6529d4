-- The waiters of a name in order: each entry is its expiry (ms since 1970, 13 digits) and the waiter's ticket (8).
-- Leases work without the column, and clients that do not know it ignore it, so it is part of version 1.
ALTER TABLE leasehold.leases ADD COLUMN IF NOT EXISTS queue text[] COLLATE "C";
ALTER TABLE leasehold.locks ADD COLUMN IF NOT EXISTS queue text[] COLLATE "C";
