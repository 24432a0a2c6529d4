-- Leaves what identifies the server in settings for survey.sql, which follows in the same message. A role may be denied any of
-- these functions, and a compatible server may lack them, so each part fails by itself and leaves its setting empty.
DO $survey$
BEGIN
    BEGIN
        PERFORM set_config('leasehold_found.system', (pg_control_system()).system_identifier::text, true);
    EXCEPTION WHEN OTHERS THEN NULL;
    END;
    -- The timeline of the last checkpoint is still the old one after a promotion.
    BEGIN
        PERFORM set_config('leasehold_found.timeline', left(pg_walfile_name(pg_current_wal_lsn()), 8), true);
    EXCEPTION WHEN OTHERS THEN NULL;
    END;
    -- Every promotion begins a timeline. On a later one, the replay may also have been the recovery from a crash.
    BEGIN
        IF current_setting('leasehold_found.timeline', true) = '00000001' THEN
            PERFORM set_config('leasehold_found.replayed', 'false', true);
        ELSE
            PERFORM set_config('leasehold_found.replayed', (pg_last_wal_replay_lsn() IS NOT NULL)::text, true);
        END IF;
    EXCEPTION WHEN OTHERS THEN NULL;
    END;
    -- A moment at which it was the primary already. The WAL writer starts with the promotion, but only roles with
    -- pg_read_all_stats see when. A checkpoint's time is rounded down to a second.
    IF current_setting('leasehold_found.replayed', true) = 'true' THEN
        BEGIN
            PERFORM set_config('leasehold_found.primary_us', (extract(epoch FROM coalesce(
                (SELECT min(a.backend_start) FROM pg_stat_activity AS a WHERE a.backend_type = 'walwriter'),
                (SELECT c.checkpoint_time + interval '1 second' FROM pg_control_checkpoint() AS c
                  WHERE lpad(upper(to_hex(c.timeline_id)), 8, '0') = current_setting('leasehold_found.timeline', true))
            )) * 1000000)::bigint::text, true);
        EXCEPTION WHEN OTHERS THEN NULL;
        END;
    END IF;
    -- Who receives the log. Every role sees these columns. A logical subscriber has a database.
    IF current_setting('synchronous_standby_names') <> '' THEN
        BEGIN
            PERFORM set_config('leasehold_found.standbys', array_agg(r.name) FILTER (WHERE r.is_standby)::text, true),
                    set_config('leasehold_found.receivers', array_agg(r.name)::text, true),
                    set_config('leasehold_found.absent', (SELECT count(*) FROM pg_replication_slots AS s
                                                           WHERE s.slot_type = 'physical' AND NOT s.active)::text, true)
               FROM (SELECT a.application_name AS name, a.datid IS NULL AND a.application_name <> 'pg_receivewal' AS is_standby
                       FROM pg_stat_replication AS w JOIN pg_stat_activity AS a USING (pid)
                      WHERE a.application_name <> 'pg_basebackup'
                        AND a.pid NOT IN (SELECT b.pid FROM pg_stat_progress_basebackup AS b)) AS r;
        EXCEPTION WHEN OTHERS THEN NULL;
        END;
    END IF;
    -- $1 and $2 are the note's name and key. A lone x says that there is none.
    BEGIN
        PERFORM set_config('leasehold_found.note', 'x' || coalesce((SELECT encode(v.value, 'hex')
            FROM leasehold.fence_values AS v WHERE v.name = $1 AND v.key = $2), ''), true);
    EXCEPTION WHEN OTHERS THEN NULL;
    END;
END
$survey$
