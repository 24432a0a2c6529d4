-- The least that the role of a running program needs.
GRANT USAGE ON SCHEMA leasehold TO leasehold_role;
GRANT SELECT, INSERT, UPDATE, DELETE ON leasehold.leases TO leasehold_role;
GRANT SELECT, INSERT, UPDATE, DELETE ON leasehold.locks TO leasehold_role;
GRANT SELECT, UPDATE ON leasehold.meta TO leasehold_role;
GRANT SELECT, INSERT, UPDATE ON leasehold.fence TO leasehold_role;
GRANT SELECT, INSERT, UPDATE, DELETE ON leasehold.fence_values TO leasehold_role;
-- Only for removing the unused records of semaphores, shared locks and periodic jobs.
GRANT DELETE ON leasehold.fence TO leasehold_role;
-- Only for the audit trail.
GRANT SELECT, INSERT, DELETE ON leasehold.history TO leasehold_role;
