-- Adds the queue of waiters to tables of an earlier release. Leases work without the column, and clients that do not know
-- it ignore it, so it is part of version 1.
DECLARE
    changed text[] := ARRAY(
        SELECT t FROM unnest('{locks,leases}'::text[]) AS t
         WHERE NOT EXISTS (SELECT FROM pg_attribute AS a
                            WHERE a.attrelid = ('leasehold.' || t)::regclass AND a.attname = 'queue'));
    published text;
    tries_left int := 8;
BEGIN
{refuse_published}

-- ALTER TABLE locks the table even if the column exists, and renewals queue behind it while it waits.
PERFORM set_config('lock_timeout', '50ms', true);
WHILE cardinality(changed) > 0 LOOP
    BEGIN
        ALTER TABLE leasehold.locks ADD COLUMN IF NOT EXISTS queue text[] COLLATE "C";
        ALTER TABLE leasehold.leases ADD COLUMN IF NOT EXISTS queue text[] COLLATE "C";
        EXIT;
    EXCEPTION WHEN lock_not_available THEN
        tries_left := tries_left - 1;
        IF tries_left = 0 THEN
            RAISE EXCEPTION 'the queue was not added, because another transaction uses the tables of leasehold, perhaps a backup. Leases still work; retry when it has ended'
                  USING ERRCODE = 'LH006';
        END IF;
        PERFORM pg_sleep(0.1);
    END;
END LOOP;
END;
