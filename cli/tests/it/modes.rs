//! `run --limit`, `--shared` and `--once-per`, and `elect`.

#![cfg(feature = "sqlite")]

use std::process::Stdio;

use leasehold_testkit::{Proc, eventually};
use rustix::process::Signal;

use crate::common::{Bench, SOON, finish_started};

/// A job that reports its token in the file `$0`, and runs until the file `stop` exists.
const HOLD: &str = "echo $LEASEHOLD_TOKEN >$0; until [ -e stop ]; do sleep 0.05; done";

fn stop(bench: &Bench, holders: impl IntoIterator<Item = Proc>) {
    std::fs::write(bench.path("stop"), "").expect("written");
    for ran in holders.into_iter().map(finish_started) {
        assert_eq!(ran.code, 0, "{ran:?}");
    }
}

#[test]
fn a_refusal_names_the_waiter_for_whom_a_free_permit_is_kept() {
    let bench = Bench::new();
    let holder = bench.start(&["-n", "--limit", "2", "j", "sh", "-c", HOLD, "a"]);
    bench.written("a");
    let waiter = bench.start(&["--limit", "2", "--permits", "2", "j", "true"]);
    eventually(SOON, "a try is refused for the waiter", || {
        let tried = bench.ran(&["run", "-n", "--limit", "2", "j", "true"]);
        (tried.code == 75 && tried.stderr.contains("counting a waiter for 2 permits")).then_some(())
    });
    stop(&bench, [holder, waiter]);
}

#[test]
fn a_refusal_names_a_waiting_writer_and_not_the_time_of_its_entry() {
    let bench = Bench::new();
    let holder = bench.start(&["--shared", "--ttl=1h", "j", "sh", "-c", HOLD, "a"]);
    bench.written("a");
    let writer = bench.start(&["j", "true"]);
    let refusal = |mode| Some(bench.ran(&["run", "-n", mode, "j", "true"])).filter(|ran| ran.code == 75);
    let said = eventually(SOON, "a reader is refused", || refusal("--shared")).stderr;
    assert!(said.contains("a waiting writer") && !said.contains("at most"), "{said}");
    let said = refusal("-x").expect("refused").stderr;
    assert!(said.contains("held by readers") && said.contains("at most unless renewed"), "{said}");
    stop(&bench, [holder, writer]);
}

#[test]
fn a_limit_admits_that_many_runs_and_rejects_another_limit() {
    let bench = Bench::new();
    let holders = ["a", "b"].map(|file| bench.start(&["-n", "--limit", "2", "j", "sh", "-c", HOLD, file]));
    let _ = (bench.written("a"), bench.written("b"));
    let third = bench.ran(&["run", "-n", "--limit", "2", "j", "true"]);
    assert!(third.code == 75 && third.stderr.contains("at its limit of 2"), "{third:?}");
    let other = bench.ran(&["run", "--limit", "3", "j", "true"]);
    assert!(other.code == 78 && other.stderr.contains("a limit of 2, not 3"), "{other:?}");
    stop(&bench, holders);
    assert_eq!(bench.ran(&["run", "--limit", "3", "j", "true"]).code, 0);
}

#[test]
fn inspect_shows_the_taken_permits_of_a_semaphore() {
    let bench = Bench::new();
    let holder = bench.start(&["--limit", "3", "j", "sh", "-c", HOLD, "a"]);
    let token = bench.written("a");
    let card = bench.ran(&["inspect", "j"]).stdout;
    assert!(card.contains("1 of 3 taken") && card.contains("j#permit-") && card.contains(&token), "{card}");
    assert!(!card.contains("nobody holds it"), "{card}");
    let permits = || {
        let json = bench.ran(&["inspect", "j", "-o", "json"]).stdout;
        serde_json::from_str::<serde_json::Value>(&json).expect("JSON")["permits"].take()
    };
    let taken = permits();
    assert_eq!((&taken["limit"], &taken["taken"][0]["holders"][0]["token"]), (&3.into(), &token.into()));
    stop(&bench, [holder]);
    assert_eq!(permits(), serde_json::json!({ "limit": 3, "taken": [] }));
}

#[test]
fn inspect_counts_all_waiters_of_a_semaphore() {
    let bench = Bench::new();
    let start = |file| bench.start(&["--limit", "1", "j", "sh", "-c", HOLD, file]);
    let holder = start("a");
    bench.written("a");
    let waiters = ["b", "c", "d"].map(start);
    eventually(SOON, "three waiters are shown", || {
        let json = bench.ran(&["inspect", "j", "-o", "json"]).stdout;
        let json: serde_json::Value = serde_json::from_str(&json).expect("JSON");
        (json["permits"]["taken"][0]["waiting"] == 3).then_some(())
    });
    let listed: serde_json::Value =
        serde_json::from_str(&bench.ran(&["list", "j", "-o", "json"]).stdout).expect("JSON");
    assert_eq!((&listed[0]["name"], &listed[0]["waiting"]), (&"j#permit-0".into(), &3.into()));
    stop(&bench, waiters.into_iter().chain([holder]));
}

#[test]
fn shared_runs_overlap_and_exclude_an_exclusive_one() {
    let bench = Bench::new();
    let holders = ["a", "b"].map(|file| bench.start(&["-n", "--shared", "j", "sh", "-c", HOLD, file]));
    let token = bench.written("a");
    assert_eq!(bench.written("b"), token);
    assert_eq!(bench.ran(&["check", "j", "--token", &token]).code, 0);
    assert!(bench.ran(&["inspect", "j"]).stdout.contains("readers   2\n"));
    let writer = bench.ran(&["run", "-n", "-x", "j", "true"]);
    assert!(writer.code == 75 && writer.stderr.contains("held by readers"), "{writer:?}");
    stop(&bench, holders);
    bench.assert_free("j");
}

#[test]
fn a_period_is_retried_until_it_succeeds_and_then_skipped() {
    let bench = Bench::new();
    let run = |job| bench.ran(&["run", "--label", "web-1", "--once-per", "36500d", "j", "-c", job]);
    assert_eq!(run("exit 3").code, 3);
    assert_eq!(run("echo ran").stdout, "ran\n");
    let again = run("echo ran");
    assert!(again.code == 0 && again.stdout.is_empty() && again.stderr.contains("skipped"), "{again:?}");
}

#[test]
fn a_deposed_leader_starts_again_and_a_signal_ends_it() {
    let bench = Bench::new();
    let job = "f=first; [ -e first ] && f=second; echo $LEASEHOLD_TOKEN >$f; exec sleep 60";
    let mut command = bench.program();
    command
        .args(["elect", "-v", "--ttl", "3s", "j", "-c", job])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let leader = Proc::spawn(&mut command).expect("it starts");
    let term = |file| bench.written(file).parse::<u64>().expect("a token");
    let first = term("first");
    bench.force_release("j");
    assert!(term("second") > first);
    leader.signal(Signal::TERM);
    let ran = finish_started(leader);
    assert!(ran.code == 143 && ran.stderr.contains("campaigning again"), "{ran:?}");
    bench.assert_free("j");
    assert_eq!(bench.ran(&["elect", "j", "-c", "exit 4"]).code, 4);
}

#[test]
fn contradictory_modes_are_usage_errors() {
    let bench = Bench::new();
    let lines = [
        "run --limit 0",
        "run --once-per 0",
        "run --shared -x",
        "run --shared --min-hold 1s",
        "run --shared --limit 2",
        "run --once-per 1h --limit 2",
        "elect --shared",
        "elect --on-lost warn",
    ];
    for line in lines {
        let words: Vec<&str> = line.split(' ').chain(["j", "true"]).collect();
        assert_eq!(bench.ran(&words).code, 64, "{line}");
    }
}

#[test]
fn a_url_in_place_of_a_name_or_a_placeholder_in_a_url_is_pointed_out() {
    let bench = Bench::new();
    let ran = bench.ran(&["run", "postgres://app:hunter2@db/app", "true"]);
    assert!(
        ran.code == 64 && ran.stderr.contains("as the store") && !ran.stderr.contains("hunter2"),
        "{ran:?}"
    );
    let url = format!("migrate:?id=0123456789abcdef&from=SOURCE_URL&to={}", bench.url());
    let ran = bench.ran(&["--store", &url, "run", "j", "true"]);
    assert!(ran.code == 78 && ran.stderr.contains("placeholder SOURCE_URL"), "{ran:?}");
}

#[test]
fn several_permits_count_against_a_limit_that_changes_while_in_use() {
    let bench = Bench::new();
    let holder = bench.start(&["--limit", "3", "--permits", "2", "j", "sh", "-c", HOLD, "a"]);
    bench.written("a");
    let try_for = |permits| bench.ran(&["run", "-n", "--limit", "3", "--permits", permits, "j", "true"]);
    assert_eq!([try_for("1").code, try_for("2").code, try_for("4").code], [0, 75, 64]);
    assert_eq!(bench.ran(&["limit", "j", "4"]).code, 0);
    assert_eq!(try_for("2").code, 0);
    assert_eq!(bench.ran(&["limit", "j", "1"]).code, 0);
    let full = try_for("1");
    assert!(full.code == 75 && full.stderr.contains("at its limit of 1"), "{full:?}");
    stop(&bench, [holder]);
    assert_eq!([try_for("1").code, try_for("2").code], [0, 75]);
    assert_eq!(bench.ran(&["limit", "j", "1001"]).code, 64);
    assert_eq!(bench.ran(&["run", "--permits", "1", "j", "true"]).code, 64);
    assert_eq!(bench.ran(&["limit", "j", "--reset"]).code, 0);
    assert_eq!(try_for("3").code, 0);
}

#[test]
fn a_reader_with_a_long_ttl_outlasts_the_short_ttl_that_it_joins() {
    let bench = Bench::new();
    let first = bench.start(&["--shared", "--ttl", "3s", "j", "sh", "-c", HOLD, "a"]);
    bench.written("a");
    let second = bench.ran(&["run", "-n", "--shared", "--ttl", "10m", "j", "-c", "touch stop; sleep 4"]);
    assert_eq!(second.code, 0, "{second:?}");
    stop(&bench, [first]);
    bench.assert_free("j");
    assert_eq!(bench.ran(&["gc"]).code, 0);
    assert_eq!(bench.ran(&["gc"]).stdout, "Nothing to remove.\n");
}
