-- Adds the queue of waiters to the tables of 0.1.1. They stay at version 1, so running clients are not refused.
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
            RAISE EXCEPTION 'the tables of leasehold need an upgrade, but another transaction uses them, perhaps a backup. When it has ended, retry or run `leasehold init`'
                  USING ERRCODE = 'LH006';
        END IF;
        PERFORM pg_sleep(0.1);
    END;
END LOOP;
END;
