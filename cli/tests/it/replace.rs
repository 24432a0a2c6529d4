//! `fence --replace` commits only complete output, and locks no reader out.

#![cfg(feature = "sqlite")]

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;

use leasehold_testkit::{Proc, Scratch, Unprivileged, needs};
use rustix::fs::{XattrFlags, getxattr, setxattr};
use rustix::process::Signal;

use crate::common::{Bench, finish, finish_started, guardian_of};

const LEASEHOLD: &str = env!("CARGO_BIN_EXE_leasehold");
const NOBODY: u32 = 65534;

/// Prints more than a pipe holds, so `fence` is reading when `up` appears. Exits with 0 when it is stopped.
const EXPORT: &str = "trap 'exit 0' TERM; seq 50000; echo >up; while :; do sleep 0.02; done";

fn with_report() -> Bench {
    let bench = Bench::new();
    fs::write(bench.path("report"), "old\n").expect("own directory");
    fs::write(bench.path("export"), EXPORT).expect("own directory");
    bench
}

#[track_caller]
fn assert_untouched(bench: &Bench, case: impl std::fmt::Debug) {
    assert!(bench.scratch.read("report") == "old\n", "the report was replaced: {case:?}");
}

#[track_caller]
fn assert_no_temporary_file(bench: &Bench) {
    let names =
        fs::read_dir(bench.scratch.path()).expect("a directory").flatten().map(|file| file.file_name());
    let left: Vec<_> = names.filter(|name| name.as_encoded_bytes().starts_with(b".leasehold-")).collect();
    assert!(left.is_empty(), "{left:?}");
}

fn stopped(script: &str, options: &[&str], stop: impl Fn(&Bench, &Proc)) -> Bench {
    let bench = with_report();
    let mut run = bench.start(&[options, &["j", "--", "bash", "-c", script, LEASEHOLD]].concat());
    bench.written("up");
    stop(&bench, &run);
    run.wait_gone(crate::common::SOON, "the job is stopped");
    assert_untouched(&bench, (script, options));
    bench
}

fn send(signal: Signal) -> impl Fn(&Bench, &Proc) {
    move |_, run| assert!(run.signal(signal))
}

#[test]
fn a_signalled_job_commits_nothing() {
    for script in [
        "sh export | $0 fence j --replace report",
        "exec sh export > >($0 fence j --replace report)",
        "$0 fence j --replace report -- sh export",
        "$0 fence j --replace report -- sh export; true",
        "sh export | $0 run k -- $0 fence k --replace report -- cat",
        "sh export | $0 run k -- $0 run l -- $0 fence l --replace report",
    ] {
        for signal in [Signal::TERM, Signal::HUP] {
            assert_no_temporary_file(&stopped(script, &[], send(signal)));
        }
    }
}

#[test]
fn a_script_that_stops_the_writer_on_a_hangup_commits_nothing() {
    for reader in ["$0 fence j --replace report", "$0 run k -- $0 fence k --replace report -- cat"] {
        let script = format!("trap 'kill $(jobs -p); wait; exit 1' HUP; sh export | {reader} & wait");
        assert_no_temporary_file(&stopped(&script, &[], send(Signal::HUP)));
    }
}

#[test]
fn a_job_that_leasehold_stops_commits_nothing() {
    // `fence` survives the stop signal, so only the run can tell it that its input is incomplete.
    let script = "trap '' TERM; env --default-signal=TERM sh export | $0 fence j --replace report";
    let ttl = ["--ttl", "6s", "--kill-after", "2s"];
    stopped(script, &ttl, |bench, _| bench.force_release("j"));
    stopped(script, &[&ttl[..], &["--on-revoke", "stop"]].concat(), |bench, _| {
        assert_eq!(bench.ran(&["revoke", "j", "--reason", "test"]).code, 0);
    });
    stopped(script, &["--max-hold", "6s", "--kill-after", "2s"], |_, _| {});
    stopped(script, &[], send(Signal::KILL));
    stopped(script, &[], |_, run| assert!(guardian_of(run).kill()));
}

#[test]
fn a_pipeline_that_a_failed_script_leaves_behind_commits_nothing() {
    let script = "sh export | $0 fence j --replace report & until [ -e up ]; do sleep 0.02; done; exit 3";
    stopped(script, &[], |_, _| {});
}

#[test]
fn a_job_that_reloads_on_a_signal_still_commits() {
    let bench = with_report();
    let script =
        "trap 'echo new | $0 fence j --replace report; exit' HUP; echo >up; while :; do sleep 0.02; done";
    let run = bench.start(&["j", "--", "sh", "-c", script, LEASEHOLD]);
    bench.written("up");
    assert!(run.signal(Signal::HUP));
    let ran = finish_started(run);
    assert_eq!(bench.scratch.read("report"), "new\n", "{ran:?}");
}

#[test]
fn a_command_replaces_the_file_only_if_it_succeeds() {
    let bench = with_report();
    let replace = |token: &str, command: &[&str]| {
        bench.ran(&[&["fence", "j", "--token", token, "--replace", "report", "--"], command].concat())
    };
    for (code, script) in [(3, "echo half; exit 3"), (137, "echo half; kill -KILL $$")] {
        let ran = replace("8", &["sh", "-c", script]);
        assert!(ran.code == code && ran.stderr.contains("report was not replaced"), "{ran:?}");
    }
    assert_eq!(replace("8", &["./missing"]).code, 127);
    assert_untouched(&bench, "a failed command");
    assert_eq!(replace("8", &["seq", "50000"]).code, 0);
    assert_eq!(replace("7", &["echo", "late"]).code, 76);
    assert_eq!(bench.scratch.read("report").lines().count(), 50000);
    assert_eq!(replace("8", &["true"]).code, 0);
    assert_eq!(bench.scratch.read("report"), "");
    assert_no_temporary_file(&bench);
    assert_eq!(bench.ran(&["fence", "j", "--token", "8", "--", "true"]).code, 64);
}

#[test]
fn the_command_gets_signals_and_the_time_to_handle_them() {
    let script = "trap 'sleep 0.5; seq 50000; echo >handled; exit 0' TERM USR1; echo >up; while :; do sleep 0.02; done";
    for (signal, code) in [(Signal::TERM, 143), (Signal::USR1, 0)] {
        let bench = with_report();
        let args = ["fence", "j", "--token", "8", "--replace", "report", "--", "sh", "-c", script];
        let fence = Proc::spawn(bench.program().args(args)).expect("it starts");
        bench.written("up");
        assert!(fence.signal(signal));
        let ran = finish_started(fence);
        assert!(ran.code == code && bench.exists("handled"), "{ran:?}");
        assert_eq!(bench.scratch.read("report") == "old\n", code != 0);
        assert_no_temporary_file(&bench);
    }
}

#[test]
fn empty_input_does_not_empty_a_file() {
    let bench = with_report();
    let ran = bench.ran(&["run", "j", "sh", "-c", "cat missing | $0 fence j --replace report", LEASEHOLD]);
    assert!(ran.code == 1 && ran.stderr.contains("stdin was empty"), "{ran:?}");
    assert_untouched(&bench, ran);
    assert_eq!(bench.ran(&["fence", "j", "--token", "8", "--replace", "new"]).code, 0);
    assert!(bench.exists("new"));
}

fn set_access(path: &Path, (owner, group, mode): (u32, u32, u32)) {
    chown(path, Some(owner), Some(group)).expect("as root");
    fs::set_permissions(path, PermissionsExt::from_mode(mode)).expect("as root");
}

#[test]
fn the_file_keeps_its_owner_group_and_acl() {
    needs!(Root);
    const ACL: &str = "system.posix_acl_access";
    let bench = with_report();
    let report = bench.scratch.join("report");
    set_access(&report, (NOBODY, NOBODY, 0o640));
    // The kernel's form of u::rw,u:1234:r,g::r,m::r,o::-, after its version.
    let entries = [(1, 6, u32::MAX), (2, 4, 1234), (4, 4, u32::MAX), (16, 4, u32::MAX), (32, 0, u32::MAX)];
    let words = entries.into_iter().flat_map(|(tag, rights, id)| [tag | (rights << 16), id]);
    let acl: Vec<u8> = [2].into_iter().chain(words).flat_map(u32::to_le_bytes).collect();
    setxattr(&report, ACL, &acl, XattrFlags::empty()).expect("a file system with ACLs");
    assert_eq!(
        bench.ran(&["run", "j", "sh", "-c", "echo new | $0 fence j --replace report", LEASEHOLD]).code,
        0
    );
    let now = report.metadata().expect("there");
    assert_eq!((now.uid(), now.gid(), now.mode() & 0o777, now.len()), (NOBODY, NOBODY, 0o640, 4));
    let mark = bench.scratch.join("report.fence").metadata().expect("there");
    assert_eq!((mark.uid(), mark.gid()), (NOBODY, NOBODY), "the owner can write next");
    let mut kept = [0; 256];
    let length = getxattr(&report, ACL, &mut kept[..]).expect("an ACL");
    assert_eq!(kept[..length], acl);
}

#[test]
fn a_user_who_cannot_keep_the_owner_locks_no_reader_out() {
    needs!(Root);
    let (nobody, shared) = (Unprivileged::new(), Scratch::readable_by_all());
    let program = nobody.bring(Path::new(LEASEHOLD), &shared).expect("copied");
    let open = shared.join("open");
    fs::create_dir(&open).expect("made");
    set_access(&open, (NOBODY, NOBODY, 0o755));
    for (access, code, content) in [
        ((1234, NOBODY, 0o660), 77, "old\n"),
        ((NOBODY, 1234, 0o640), 77, "old\n"),
        ((1234, 1234, 0o644), 0, "new\n"),
        ((NOBODY, 1234, 0o600), 0, "new\n"),
        ((0, NOBODY, 0o660), 0, "new\n"),
    ] {
        let report = open.join("report");
        fs::write(&report, "old\n").expect("written");
        set_access(&report, access);
        let script = "echo new | $0 fence j --token 8 --replace report";
        let ran = finish(nobody.command("sh").args(["-c", script]).arg(&program).current_dir(&open));
        let now = fs::read_to_string(&report).expect("there");
        assert_eq!((ran.code, now.as_str()), (code, content), "{access:?}: {ran:?}");
    }
}

#[test]
fn a_mark_that_cannot_be_opened_is_named() {
    let bench = with_report();
    fs::create_dir(bench.path("report.fence")).expect("own directory");
    let ran = bench.ran(&["fence", "j", "--token", "8", "--replace", "report", "--", "true"]);
    assert!(ran.code == 70 && ran.stderr.contains("report.fence: "), "{ran:?}");
    assert_untouched(&bench, ran);
}

#[test]
fn only_a_regular_file_is_replaced_and_a_missing_command_is_refused() {
    let bench = with_report();
    for (script, cause) in [
        ("mkfifo fifo; echo new | $0 fence j --token 8 --replace fifo", "not a regular file"),
        ("ln -s missing link; echo new | $0 fence j --token 8 --replace link", "not a regular file"),
        ("echo new | $0 fence j --token 8 --replace report -- $UNSET", "no command follows"),
    ] {
        let ran = finish(&mut bench.program_around(&["sh", "-c", script, LEASEHOLD]));
        assert!(ran.code == 64 && ran.stderr.contains(cause), "{script}: {ran:?}");
    }
    assert!(!bench.scratch.join("fifo").is_file() && bench.scratch.join("link").is_symlink());
    assert_untouched(&bench, "no command");
    assert_no_temporary_file(&bench);
}
