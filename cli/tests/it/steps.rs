//! Steps are neither repeated nor skipped when a job is stopped or mistaken.

#![cfg(feature = "sqlite")]

use rustix::process::{Pid, Signal, kill_process};

use crate::common::{Bench, Ran, finish_started};

const LEASEHOLD: &str = env!("CARGO_BIN_EXE_leasehold");

fn run(bench: &Bench, script: &str) -> Ran {
    bench.ran(&["run", "--steps", "today", "j", "--", "sh", "-ec", script, LEASEHOLD])
}

#[test]
fn a_job_that_exits_cleanly_when_it_is_stopped_keeps_its_log() {
    let job = r#"trap 'exit 0' TERM
        $0 step j charge -- sh -c 'echo x >>charged'
        [ -e up ] || { echo up >up; while :; do sleep 0.05; done; }"#;
    for is_revoked in [true, false] {
        let bench = Bench::new();
        let flags = ["--ttl", "6s", "--on-revoke", "stop", "--steps", "today"];
        let holder = bench.start(&[&flags[..], &["j", "--", "sh", "-c", job, LEASEHOLD]].concat());
        bench.written("up");
        if is_revoked {
            assert_eq!(bench.ran(&["revoke", "j", "--reason", "an update"]).code, 0);
        } else {
            kill_process(Pid::from_raw(holder.pid()).expect("it runs"), Signal::TERM).expect("sent");
        }
        let stopped = finish_started(holder);
        assert!(stopped.code == 0 && stopped.stderr.contains("resumes it"), "{stopped:?}");
        assert_eq!(run(&bench, job).code, 0);
        assert_eq!(bench.written("charged"), "x");
    }
}

#[test]
fn a_duplicate_key_fails_every_attempt_and_a_changed_command_does_not() {
    let bench = Bench::new();
    for _ in 0..3 {
        let ran = run(&bench, "$0 step j backup -- touch a; $0 step j backup -- touch never");
        assert!(ran.code == 64 && ran.stderr.contains("used for another step"), "{ran:?}");
    }
    assert_eq!(run(&bench, "$0 step j backup -- touch never").code, 0);
    assert!(bench.exists("a") && !bench.exists("never"));
}

#[test]
fn a_failed_step_fails_a_script_that_ignores_it() {
    for failing in [
        "j b -- false",
        "j b -- sh -c 'kill -KILL $PPID'",
        "j b -- ./missing",
        "typo b -- true",
        "j b -- $UNSET",
        "--token 7 j b -- true",
    ] {
        let bench = Bench::new();
        let run = |middle: &str| {
            let script = format!("$0 step j a -- echo a; $0 step {middle}; $0 step j c -- echo c");
            bench.ran(&["run", "--steps", "s", "--once-for", "k", "j", "sh", "-c", &script, LEASEHOLD])
        };
        let ran = run(failing);
        assert!(ran.code == 1 && ran.stderr.contains("step \"b\" did not succeed"), "{ran:?}");
        // A retry within the run makes up for a failure.
        let ran = run("j b -- false || $0 step j b -- echo b");
        assert_eq!((ran.code, ran.stdout.as_str()), (0, "b\n"), "{ran:?}");
        assert_eq!(run("j d -- echo d").stdout, "", "the key is recorded");
    }
}

#[test]
fn a_step_is_done_when_its_background_work_is() {
    let bench = Bench::new();
    let job = "$0 step j upload -- sh -c '(echo >>began; until [ -e go ]; do sleep 0.02; done; echo >done) &
        setsid sleep 600 &' 2>said; test -e done";
    let holder = bench.start(&["--steps", "today", "j", "--", "sh", "-c", job, LEASEHOLD]);
    let said = bench.written("said");
    assert!(said.contains("waiting for the background work of the step \"upload\": sh ("), "{said}");
    assert!(holder.signal(Signal::TERM));
    assert_eq!(finish_started(holder).code, 143);
    std::fs::write(bench.path("go"), "").expect("own directory");
    let ran = run(&bench, job);
    assert!(ran.code == 0 && bench.scratch.read("began") == "\n\n", "{ran:?}");
}

#[test]
fn a_step_whose_input_was_cut_short_is_not_recorded() {
    let bench = Bench::new();
    let job = "{ [ -e up ] || sleep 600; echo rows; } | $0 step j load -- sh -c 'echo >up; cat'";
    let holder = bench.start(&["--steps", "today", "j", "--", "sh", "-c", job, LEASEHOLD]);
    bench.written("up");
    assert!(holder.signal(Signal::TERM));
    assert_eq!(finish_started(holder).code, 143);
    assert_eq!(run(&bench, job).stdout, "rows\n");
}

#[test]
fn arguments_are_not_stored() {
    let bench = Bench::new();
    let job = "$0 step j login -- true --password=made-up-secret
        $0 step j mail -- sh -c 'echo x >>mailed' $(seq -f invoices/2026-12/%06g.pdf 4000); exit 1";
    assert_eq!([run(&bench, job).code, run(&bench, job).code], [1, 1]);
    assert_eq!(bench.written("mailed"), "x");
    let files = std::fs::read_dir(bench.scratch.path()).expect("a directory");
    let stored: Vec<u8> =
        files.flat_map(|file| std::fs::read(file.expect("an entry").path()).unwrap_or_default()).collect();
    let stored = String::from_utf8_lossy(&stored);
    assert!(stored.contains("step/login") && !stored.contains("made-up-secret"));
}

#[test]
fn another_job_is_refused_before_its_command_starts() {
    let bench = Bench::new();
    bench.ran(&["run", "--steps", "a b", "my job", "--", LEASEHOLD, "step", "my job", "k", "--", "false"]);
    let other = bench.ran(&["run", "--steps", "c", "my job", "--", "touch", "never"]);
    assert!(other.code == 78 && other.stderr.contains("--steps 'a b' 'my job' --"), "{other:?}");
    assert!(!bench.exists("never"));
    bench.assert_free("my job");
}

#[test]
fn a_nested_run_whose_input_was_cut_short_records_nothing() {
    for inner in ["--once-for k inner --", "--steps s inner -- $0 step inner load --"] {
        let bench = Bench::new();
        let job = format!("{{ [ -e up ] || sleep 600; echo rows; }} | $0 run {inner} sh -c 'echo >up; cat'");
        let holder = bench.start(&["j", "--", "sh", "-c", &job, LEASEHOLD]);
        bench.written("up");
        assert!(holder.signal(Signal::TERM));
        assert_eq!(finish_started(holder).code, 143);
        assert_eq!(run(&bench, &job).stdout, "rows\n", "{inner}");
    }
}

#[test]
fn a_step_that_is_refused_fails_the_job() {
    for step in ["run db -- $0 step j b -- true", "step --typo j b -- true", "step j"] {
        let ran = run(&Bench::new(), &format!("$0 {step} || true"));
        assert!(ran.code == 1 && ran.stderr.contains("did not succeed"), "{step}: {ran:?}");
    }
    assert_eq!(run(&Bench::new(), "$0 step --help; $0 list --typo step || true").code, 0);
}
