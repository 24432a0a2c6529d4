//! Goal: a command that hangs is stopped although its processes are healthy, one that works is not, and people are told.
//!
//! Method: real runs whose command shows its progress for longer than it may stand still, and then hangs. What the
//! command of `--on-overrun` writes shows that it ran, and why.

#![cfg(feature = "sqlite")]

use std::time::Duration;

use leasehold_testkit::{boot_now, eventually};
use rustix::process::Signal;

use crate::common::{self, Bench, Ran, SOON, guardian_of};

/// Shows its progress for more than twice the time that it may stand still (3 s), in steps that a busy machine may delay,
/// and hangs then.
const WORK: &str =
    "i=0; while [ $((i += 1)) -le 28 ]; do echo $i >&3; sleep 0.25; done; echo >hung; exec sleep 300";

/// Runs [`WORK`], which hangs in the end.
#[track_caller]
fn hangs(bench: &Bench, flags: &[&str], work: &str) -> Ran {
    let hook = r#"echo "$LEASEHOLD_NAME $LEASEHOLD_TOKEN $LEASEHOLD_OVERRUN" >told"#;
    let before = boot_now();
    let words = ["run", "--json", "--ttl", "6s", "--progress-every", "3s", "--on-overrun", hook];
    let ran = bench.ran(&[&words[..], flags, &["j", "--", "sh", "-c", work]].concat());
    assert_eq!(ran.code, 76, "{ran:?}");
    assert!(bench.exists("hung"), "stopped while it worked: {ran:?}");
    assert!(boot_now() - before < Duration::from_secs(50), "not stopped");
    let token = common::field(&ran.stderr, "token").expect("it was granted");
    assert_eq!(bench.written("told"), format!("j {token} no_progress"), "{ran:?}");
    assert_eq!(common::field(&ran.stderr, "cause").as_deref(), Some("no_progress"), "{ran:?}");
    // The store lets it run out.
    let next = bench.ran(&["run", "-w", "20s", "j", "--", "true"]);
    assert_eq!(next.code, 0, "{next:?}");
    ran
}

#[test]
fn a_command_that_writes_to_its_descriptor_no_more_is_stopped() {
    hangs(&Bench::new(), &["--progress-fd", "3"], WORK);
}

#[test]
fn a_command_that_changes_its_file_no_more_is_stopped() {
    hangs(&Bench::new(), &["--progress-file", "work"], &format!("exec 3>work; {WORK}"));
}

#[test]
fn the_end_of_the_longest_hold_is_announced_and_told() {
    let bench = Bench::new();
    let words = ["run", "--max-hold", "6s", "--on-overrun", "echo x >>told; exit 3"];
    let ran = bench.ran(&[&words[..], &["j", "--", "sleep", "300"]].concat());
    assert_eq!(ran.code, 76, "{ran:?}");
    assert_eq!(bench.written("told"), "x");
    // While there is time: the stop begins 1.5 s before the end.
    let (near, over) = (ran.stderr.find("its maximum hold is near"), ran.stderr.find("has ended ("));
    assert!(near.is_some() && near < over, "{}", ran.stderr);
    assert!(!ran.stderr.contains("(ended"), "{}", ran.stderr);
    assert!(ran.stderr.contains("--on-overrun ended with exit status: 3"), "{}", ran.stderr);
}

#[test]
fn a_command_that_runs_on_without_its_lease_is_told_of_at_once() {
    let bench = Bench::new();
    let words = ["run", "--max-hold", "1s", "--on-lost", "warn", "--on-overrun", "echo x >>told"];
    // It waits for the other one, which would wait for its end.
    let work = "until [ -e told ]; do sleep 0.05; done";
    let ran = bench.ran(&[&words[..], &["j", "--", "sh", "-c", work]].concat());
    assert_eq!(ran.code, 76, "{ran:?}");
    assert_eq!(bench.written("told"), "x", "once");
}

#[test]
fn a_command_that_runs_on_without_its_lease_may_go_on_showing_its_progress() {
    let bench = Bench::new();
    let words = ["run", "--max-hold", "1s", "--on-lost", "warn", "--on-overrun", "echo x >told"];
    let progress = ["--progress-every", "20s", "--progress-fd", "3"];
    // More than a pipe holds, once the lease is over.
    let work = "until [ -e told ]; do sleep 0.05; done; head -c 300000 /dev/zero >&3; echo x >through";
    let ran = bench.ran(&[&words[..], &progress, &["j", "--", "sh", "-c", work]].concat());
    assert_eq!((ran.code, bench.exists("through")), (76, true), "{ran:?}");
}

#[test]
fn a_signal_ends_the_wait_for_a_hanging_command_of_on_overrun() {
    let bench = Bench::new();
    let words = ["--max-hold", "1s", "--on-lost", "warn", "--on-overrun", "echo x >told; exec sleep 300"];
    let work = "until [ -e go ]; do sleep 0.05; done";
    let mut proc = bench.start(&[&words[..], &["j", "--", "sh", "-c", work]].concat());
    bench.written("told");
    let guardian = guardian_of(&proc);
    std::fs::write(bench.scratch.join("go"), "").expect("written");
    eventually(SOON, "the command ends, and its guardian", || (!guardian.is_alive()).then_some(()));
    assert!(proc.signal(Signal::TERM));
    let status = proc.wait(SOON, "nobody waits for the other command any more");
    assert_eq!(status.code(), Some(76));
    proc.kill_all();
}

#[test]
fn nobody_is_told_of_a_command_that_ends_in_time() {
    let bench = Bench::new();
    let ran = bench.ran(&["run", "--max-hold", "60s", "--on-overrun", "touch never", "j", "--", "true"]);
    assert!(ran.code == 0 && !bench.exists("never"), "{ran:?}");
    // Nor has a command a descriptor that was not asked for.
    let ran = bench.ran(&["run", "j", "--", "sh", "-c", "echo x >&3"]);
    assert_ne!(ran.code, 0, "{ran:?}");
}

#[test]
fn progress_that_nobody_could_see_is_refused() {
    let bench = Bench::new();
    for words in [
        &["--progress-every", "1s"][..],
        &["--progress-fd", "3"],
        &["--progress-every", "1s", "--progress-fd", "2"],
        &["--progress-every", "1s", "--progress-fd", "3", "--progress-file", "x"],
    ] {
        let ran = bench.ran(&[&["run"], words, &["j", "--", "touch", "ran"]].concat());
        assert_eq!(ran.code, 64, "{words:?}: {ran:?}");
    }
    assert!(!bench.exists("ran"));
}

/// In both cases the store still has the record.
#[test]
fn check_fails_after_a_limit_and_during_the_lock_delay() {
    let work = r#""$0" check || exit; echo x >held; while "$0" check; do sleep 0.1; done; echo x >over"#;
    let job = ["--on-lost", "warn", "j", "--", "sh", "-c", work, env!("CARGO_BIN_EXE_leasehold")];
    for (flags, freeze) in
        [(["--ttl", "5m", "--max-hold", "4s"], false), (["--ttl", "3s", "--lock-delay", "5m"], true)]
    {
        let bench = Bench::new();
        let wrapper = bench.start(&[&flags[..], &job].concat());
        bench.written("held");
        assert!(!freeze || wrapper.process().freeze_outside_a_commit());
        bench.written("over");
    }
}

#[test]
fn the_command_of_on_overrun_has_the_store_of_its_run() {
    let bench = Bench::new();
    // Not the one that the environment names.
    let store = format!("sqlite://{}", bench.path("other.db"));
    let hook = "echo $LEASEHOLD_STORE >told";
    let ran =
        bench.ran(&["run", "--store", &store, "--max-hold", "2s", "--on-overrun", hook, "j", "sleep", "300"]);
    assert_eq!((ran.code, bench.written("told")), (76, store), "{ran:?}");
}

#[test]
fn a_command_that_dies_of_a_signal_starts_the_lock_delay() {
    for (work, next) in [("exit 1", 0), ("kill -KILL $$", 75)] {
        let bench = Bench::new();
        bench.ran(&["run", "--lock-delay", "5m", "j", "--", "sh", "-c", work]);
        assert_eq!(bench.ran(&["run", "-n", "j", "--", "true"]).code, next, "after {work}");
    }
}
