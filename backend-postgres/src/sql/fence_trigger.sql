-- Makes a table refuse stale tokens by itself. Run it in one transaction.
DO $fence$
DECLARE
    fenced regclass := convert_from(decode('{table_hex}', 'hex'), 'UTF8')::regclass;
BEGIN
IF EXISTS (SELECT FROM pg_proc AS p
            WHERE p.pronamespace = to_regnamespace('"{schema}"') AND p.pronargs = 0
              AND p.proname IN ('reject_stale', 'require_token') AND strpos(p.prosrc, 'LH002') = 0) THEN
    RAISE EXCEPTION 'the schema {schema} has a function reject_stale or require_token that leasehold did not create'
          USING ERRCODE = 'LH004', HINT = 'Choose another namespace.';
END IF;

-- The function serves any number of tables. It runs with the rights of its owner, so that writers need none on
-- leasehold's tables.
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
    PERFORM
    {limit_idle};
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

-- In an UPDATE that does not set the token, the row itself would supply one. Only a trigger on UPDATE OF the column can
-- tell: it leaves a note, which the next trigger on the same row takes.
CREATE OR REPLACE FUNCTION leasehold.require_token() RETURNS trigger LANGUAGE plpgsql
    SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $body$
DECLARE
    note text := TG_RELID::text || ' ' || TG_ARGV[1];
BEGIN
    IF TG_ARGV[0] = 'check' AND current_setting('leasehold_fence.written', true) IS DISTINCT FROM note THEN
        RAISE EXCEPTION 'the UPDATE writes no fencing token into the column %', TG_ARGV[1] USING ERRCODE = 'LH002';
    END IF;
    PERFORM set_config('leasehold_fence.written', CASE WHEN TG_ARGV[0] = 'note' THEN note ELSE '' END, true);
    RETURN NEW;
END
$body$;

-- Asked of the role that creates a trigger, not of those that write.
REVOKE EXECUTE ON FUNCTION leasehold.reject_stale(), leasehold.require_token() FROM PUBLIC;

-- Earlier versions gave every fence the same name. Such a trigger on this column is replaced by those below.
IF EXISTS (SELECT FROM pg_trigger AS t
            WHERE t.tgrelid = fenced AND t.tgname = 'leasehold_fence' AND t.tgfoid = 'leasehold.reject_stale'::regproc
              AND position(decode('00{column_hex}00', 'hex') IN t.tgargs) > 0) THEN
    EXECUTE format('DROP TRIGGER leasehold_fence ON %s', fenced);
END IF;
END
$fence$;

-- Triggers fire in the order of their names.
CREATE OR REPLACE TRIGGER leasehold_fence_{id}_1 BEFORE UPDATE OF {quoted_column} ON {table}
    FOR EACH ROW EXECUTE FUNCTION leasehold.require_token('note', {column});
CREATE OR REPLACE TRIGGER leasehold_fence_{id}_2 BEFORE UPDATE ON {table}
    FOR EACH ROW EXECUTE FUNCTION leasehold.require_token('check', {column});
CREATE OR REPLACE TRIGGER leasehold_fence_{id}_3 BEFORE INSERT OR UPDATE ON {table}
    FOR EACH ROW EXECUTE FUNCTION leasehold.reject_stale({name}, {column});
