-- Makes a table refuse stale tokens by itself. The function belongs to leasehold and serves any number of tables. It runs
-- with the rights of its owner, so that whoever writes to them needs none on leasehold's.
CREATE OR REPLACE FUNCTION leasehold.reject_stale() RETURNS trigger LANGUAGE plpgsql
    SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $body$
DECLARE
    presented bigint := (to_jsonb(NEW) ->> TG_ARGV[1])::bigint;
    seen      bigint;
BEGIN
    IF presented IS NULL OR presented <= 0 THEN
        RAISE EXCEPTION 'the column % holds no fencing token', TG_ARGV[1] USING ERRCODE = 'LH002';
    END IF;
    IF EXISTS (SELECT FROM leasehold.meta AS m WHERE m.key = 'schema' AND m.value > 1) THEN
        RAISE EXCEPTION 'the tables of leasehold are newer than this trigger: create it again' USING ERRCODE = 'LH003';
    END IF;
    INSERT INTO leasehold.fence AS f (name, highest) VALUES (TG_ARGV[0], presented)
        ON CONFLICT (name) DO UPDATE SET highest = excluded.highest
     WHERE excluded.highest >= f.highest;
    IF NOT FOUND THEN
        SELECT f.highest INTO seen FROM leasehold.fence AS f WHERE f.name = TG_ARGV[0];
        RAISE EXCEPTION 'stale fencing token %: the resource has seen %', presented, seen
              USING ERRCODE = 'LH001', DETAIL = seen::text;
    END IF;
    RETURN NEW;
END
$body$;

-- Asked of whoever makes a trigger of it, not of those who write.
REVOKE EXECUTE ON FUNCTION leasehold.reject_stale() FROM PUBLIC;

CREATE OR REPLACE TRIGGER leasehold_fence BEFORE INSERT OR UPDATE ON {table}
    FOR EACH ROW EXECUTE FUNCTION leasehold.reject_stale({name}, {column});
