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
        [ -e up ] || { echo up >up; while :; do sleep 0.05 & wait; done; }"#;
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
