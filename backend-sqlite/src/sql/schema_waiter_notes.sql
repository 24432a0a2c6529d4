-- Who a waiter is, for people. It is NULL during a short wait.
ALTER TABLE leasehold_waiters ADD COLUMN waiter_note TEXT;
