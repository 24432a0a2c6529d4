-- Whether a waiter is a reader.
ALTER TABLE leasehold_waiters ADD COLUMN is_shared INTEGER NOT NULL DEFAULT 0;
