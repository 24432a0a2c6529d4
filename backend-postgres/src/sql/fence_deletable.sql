SELECT has_table_privilege('leasehold.fence', 'DELETE') AS deletable
