-- What 0.1.2 added. The releases up to 0.1.6 created the same tables.
ALTER TABLE leasehold.leases ADD COLUMN IF NOT EXISTS queue text[] COLLATE "C";
ALTER TABLE leasehold.locks ADD COLUMN IF NOT EXISTS queue text[] COLLATE "C";
