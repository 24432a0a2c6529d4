-- The readers that hold a row together, as JSON.
ALTER TABLE leasehold_leases ADD COLUMN readers TEXT;
