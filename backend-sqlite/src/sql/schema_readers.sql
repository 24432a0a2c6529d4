-- The readers that hold a row together, as JSON. Leases work without it, and clients that do not know it see a writer, so it
-- is part of version 2.
ALTER TABLE leasehold_leases ADD COLUMN readers TEXT;
