//! The CLI as a library: the example `dir_cli` adds the scheme `dir`.

use std::path::Path;

use crate::common::{Bench, Ran, finish};

fn dir_cli(bench: &Bench, args: &[&str]) -> Ran {
    let example = Path::new(env!("CARGO_BIN_EXE_leasehold")).with_file_name("examples/dir_cli");
    assert!(example.exists(), "cargo build -p leasehold-cli --example dir_cli");
    let mut command = bench.program_around(&[example.to_str().expect("UTF-8")]);
    let store = format!("dir://{}", bench.path("leases"));
    let output = command.env("LEASEHOLD_STORE", store).args(args).output();
    output.expect("the example runs").into()
}

#[test]
fn a_job_holds_its_name_in_the_registered_store() {
    let bench = Bench::new();
    let example = Path::new(env!("CARGO_BIN_EXE_leasehold")).with_file_name("examples/dir_cli");
    let nested = [example.to_str().expect("UTF-8"), "run", "-n", "-E", "9", "job", "--", "true"];
    let ran = dir_cli(&bench, &[&["run", "job", "--"], &nested[..]].concat());
    assert_eq!(ran.code, 9, "the job's own try is refused: {ran:?}");
    assert!(bench.exists("leases/.lock") && !bench.exists("leases.db"));
    assert_eq!(dir_cli(&bench, &nested[1..]).code, 0);
}

#[test]
fn doctor_conformance_and_migrate_know_the_scheme() {
    let bench = Bench::new();
    let doctor = dir_cli(&bench, &["doctor"]);
    assert!(doctor.stdout.contains("dir://") && !doctor.stdout.contains("LH002"), "{doctor:?}");
    let suite = dir_cli(&bench, &["conformance", "--filter", "mutex/second_holder_is_refused"]);
    assert!(suite.code == 0 && suite.stdout.contains("1 passed"), "{suite:?}");
    // This backend has no admin facet, which a migration needs.
    let from = format!("dir://{}", bench.path("leases"));
    let plan = dir_cli(&bench, &["migrate", "plan", "--from", &from, "--to", &bench.url()]);
    assert!(plan.code != 0 && plan.stderr.contains("dir: migrate: source store"), "{plan:?}");
}

#[test]
fn the_stock_program_does_not_know_it() {
    let bench = Bench::new();
    let ran = finish(bench.program().args(["--store", "dir:///nowhere", "list"]));
    assert!(ran.code == 78 && ran.stderr.contains("no store is known for the scheme"), "{ran:?}");
}
