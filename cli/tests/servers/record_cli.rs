//! The example `record_cli`, which the guide to writing a backend shows.

use std::path::Path;

use leasehold_testkit::postgres::PostgresServer;

use crate::common::{Bench, Ran};

#[test]
fn the_example_runs_jobs_and_passes_cases_of_the_suite() {
    let example = Path::new(env!("CARGO_BIN_EXE_leasehold")).with_file_name("examples/record_cli");
    assert!(example.exists(), "cargo build -p leasehold-cli --example record_cli");
    let (example, bench) = (example.to_str().expect("UTF-8"), Bench::new());
    let server = PostgresServer::plain().expect("a server");
    server.sql("CREATE TABLE records (key bytea PRIMARY KEY, version text NOT NULL, body bytea NOT NULL)");
    let run = |args: &[&str]| -> Ran {
        let mut command = bench.program_around(&[example]);
        command.env("LEASEHOLD_STORE", format!("table://postgres@{}/postgres", server.addr()));
        command.args(args).output().expect("the example runs").into()
    };
    let ran = run(&["run", "job", "--", example, "run", "-n", "-E", "9", "job", "--", "true"]);
    assert_eq!(ran.code, 9, "the job's own try is refused: {ran:?}");
    assert!(run(&["gc"]).stdout.contains("removed: 1."));
    for area in ["mutex/", "atomic/", "name/"] {
        let suite = run(&["conformance", "--filter", area]);
        assert!(suite.code == 0 && !suite.stdout.contains(" 0 passed"), "{suite:?}");
    }
    let doctor = run(&["doctor"]);
    // A busy machine causes a warning about latency.
    assert!(doctor.code <= 1, "{doctor:?}");
    server.sql("ALTER TABLE records DROP CONSTRAINT records_pkey");
    let doctor = run(&["doctor"]);
    assert_eq!(doctor.code, 2, "{doctor:?}");
    assert!(doctor.stdout.contains("LH018 error: A create conflicts if the key exists."), "{doctor:?}");

    // Now a create checks for its key again, but not atomically.
    server.sql(
        "DELETE FROM records WHERE encode(key, 'escape') ~ 'verify|doctor';
         CREATE FUNCTION if_absent() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
             IF EXISTS (SELECT FROM records WHERE key = NEW.key) THEN RETURN NULL; END IF;
             IF encode(NEW.key, 'escape') ~ 'race' THEN PERFORM pg_sleep(0.5); END IF;
             RETURN NEW;
         END $$;
         CREATE TRIGGER if_absent BEFORE INSERT ON records FOR EACH ROW EXECUTE FUNCTION if_absent()",
    );
    let doctor = run(&["doctor"]);
    assert!(
        doctor.code == 2 && doctor.stdout.contains("LH019") && !doctor.stdout.contains("LH018"),
        "{doctor:?}"
    );
}
