GRANT USAGE ON SCHEMA leasehold TO app;
GRANT SELECT, INSERT, UPDATE, DELETE ON leasehold.leases TO app;
GRANT SELECT, INSERT, UPDATE, DELETE ON leasehold.locks TO app;
GRANT SELECT, UPDATE ON leasehold.meta TO app;
GRANT SELECT, INSERT, UPDATE ON leasehold.fence TO app;
GRANT SELECT, INSERT, UPDATE, DELETE ON leasehold.fence_values TO app;
GRANT DELETE ON leasehold.fence TO app;
GRANT SELECT, INSERT, DELETE ON leasehold.history TO app;
