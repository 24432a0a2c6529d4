//! Jobs under a permit: their name, fences and steps, and a pause. Also locks that are only named like a permit or a reader.

#![cfg(feature = "sqlite")]

use leasehold_testkit::eventually;
use serde_json::{Value, json};

use crate::common::{Bench, Ran, SOON, finish, finish_started};

const LEASEHOLD: &str = env!("CARGO_BIN_EXE_leasehold");

/// Runs the shell script `job`, whose `$0` is the program.
fn run(bench: &Bench, args: &[&str], job: &str) -> Ran {
    let mut program = bench.program();
    program.arg("run").args(args);
    finish(program.args(["sh", "-ec", job, LEASEHOLD]))
}

#[test]
fn steps_resume_under_a_limit_of_one() {
    let bench = Bench::new();
    let attempt = |end: &str| {
        let job = format!("$0 step $LEASEHOLD_NAME k -- printf ran; {end}");
        let ran = run(&bench, &["--limit=1", "--steps=a", "j"], &job);
        (ran.code, ran.stdout)
    };
    assert_eq!(attempt("exit 3"), (3, "ran".into()));
    assert_eq!(attempt("$0 limit j 50 >&2"), (0, String::new()));
    assert_eq!(attempt("true"), (0, "ran".into()));
}

#[test]
fn steps_wait_for_the_first_permit_of_a_raised_limit() {
    let bench = Bench::new();
    assert_eq!(bench.ran(&["limit", "j", "50"]).code, 0);
    let job = "$0 step j k -- touch up; until [ -e go ]; do sleep 0.02; done";
    let start = || bench.start(&["--limit=1", "--steps=a", "j", "sh", "-ec", job, LEASEHOLD]);
    let first = start();
    eventually(SOON, "the first job runs", || bench.exists("up").then_some(()));
    assert_eq!(bench.ran(&["run", "-n", "--limit=1", "--steps=a", "j", "true"]).code, 75);
    let second = start();
    eventually(SOON, "the second job waits", || {
        let seen: Value = serde_json::from_str(&bench.ran(&["inspect", "j", "-o", "json"]).stdout).ok()?;
        (seen["permits"]["taken"][0]["waiting"] == 1).then_some(())
    });
    assert_eq!(bench.ran(&["run", "-n", "--limit=1", "j", "touch", "go"]).code, 0);
    assert_eq!([first, second].map(|run| finish_started(run).code), [0, 0]);
}

#[test]
fn a_refusal_names_the_holder_of_the_other_kind() {
    let bench = Bench::new();
    for (outer, inner, kind) in [("--limit=2", "-x", "with a permit"), ("-x", "--limit=2", "without a limit")]
    {
        let ran = run(&bench, &[outer, "--label=outer", "j"], &format!("$0 run -n {inner} j true"));
        assert!(
            ran.code == 75 && ran.stderr.contains("held by outer") && ran.stderr.contains(kind),
            "{ran:?}"
        );
    }
}

#[test]
fn a_pause_holds_back_a_nested_run_until_the_reset() {
    let bench = Bench::new();
    let job = "$0 limit j 0; $0 run --limit=2 j touch ran";
    let outer = bench.start(&["--limit=2", "j", "sh", "-ec", job, LEASEHOLD]);
    eventually(SOON, "the nested run waits", || {
        let seen: Value = serde_json::from_str(&bench.ran(&["inspect", "j", "-o", "json"]).stdout).ok()?;
        (seen["permits"]["limit"] == 0 && seen["permits"]["taken"][0]["waiting"] == 1).then_some(())
    });
    let tried = bench.ran(&["run", "-n", "--limit=2", "j", "touch", "ran"]);
    assert!(tried.code == 75 && tried.stderr.contains("paused") && !bench.exists("ran"), "{tried:?}");
    assert_eq!(bench.ran(&["limit", "j", "--reset"]).stdout, "\"j\" follows the jobs' --limit again\n");
    let ran = finish_started(outer);
    assert!(ran.code == 0 && bench.exists("ran"), "{ran:?}");
}

#[test]
fn a_lock_that_is_named_like_a_slot_is_an_ordinary_one() {
    let bench = Bench::new();
    let job = "$0 check; $0 step $LEASEHOLD_NAME k -- true; $0 list -o json feed
        $0 run $LEASEHOLD_NAME true || [ $? = 64 ]
        ! $0 revoke --reason test --within 100ms $LEASEHOLD_NAME >&2";
    for name in ["feed#reader-1", "feed#permit-1"] {
        let ran = run(&bench, &["--steps=a", name], job);
        assert!(ran.code == 0 && ran.stderr.contains("must release it"), "{ran:?}");
        let listed: Value = serde_json::from_str(&ran.stdout).expect("JSON");
        assert_eq!(
            json!([listed[0]["given_name"], listed[0]["held_by"][0]["mode"]]),
            json!([name, "exclusive"])
        );
    }
}

#[test]
fn more_permits_than_an_operator_allows_are_explained() {
    let bench = Bench::new();
    assert_eq!(bench.ran(&["limit", "pool", "2"]).code, 0);
    let why = "limited to 2 by `leasehold limit`, which is less than --permits 3";
    let job = ["--limit", "4", "--permits", "3", "pool", "true"];
    let tried = bench.ran(&[&["run", "-n"][..], &job].concat());
    assert!(tried.code == 75 && tried.stderr.contains(why), "{tried:?}");

    let said = std::fs::File::create(bench.path("said")).expect("own directory");
    let waiter = leasehold_testkit::Proc::spawn(bench.program().args(["run", "-q"]).args(job).stderr(said))
        .expect("it starts");
    assert!(bench.written("said").contains(why));
    assert_eq!(bench.ran(&["limit", "pool", "3"]).code, 0);
    assert_eq!(finish_started(waiter).code, 0);
    assert_eq!(bench.written("said").lines().count(), 1);
}
