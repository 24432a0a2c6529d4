-- One row if the table of the audit trail exists: whether this role may write it.
SELECT has_table_privilege(t, 'SELECT') AND has_table_privilege(t, 'INSERT') AND has_table_privilege(t, 'DELETE') AS writable
  FROM to_regclass('leasehold.history') AS t
 WHERE t IS NOT NULL
