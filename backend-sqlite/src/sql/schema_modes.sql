-- Whether a waiter is a reader. The entries of clients that do not know it are writers'.
ALTER TABLE leasehold_waiters ADD COLUMN is_shared INTEGER NOT NULL DEFAULT 0;
