-- Leaves the version and the floor in a setting for found.sql, which follows in the same message. A plain SELECT would
-- fail that message where the table is missing or may not be read.
DO $meta$
BEGIN
    PERFORM set_config('leasehold_found.' || m.key, m.value::bigint::text, true)
       FROM leasehold.meta AS m WHERE m.key IN ('schema', 'floor');
EXCEPTION WHEN syntax_error_or_access_rule_violation OR invalid_schema_name OR data_exception THEN NULL;
END
$meta$
