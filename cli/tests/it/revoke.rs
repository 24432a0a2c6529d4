//! Taking a lease back from somebody who runs a command under it: asked for, refused, forced, and by a supervisor.

#![cfg(feature = "sqlite")]

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;

use leasehold_testkit::{Proc, boot_now};

use crate::common::{Bench, field, finish_started};

#[test]
fn a_command_writes_a_checkpoint_when_its_lease_is_asked_for() {
    let bench = Bench::new();
    let job = "trap 'echo saved >checkpoint; exit 0' TERM; echo up >up; while :; do sleep 0.05; done";
    // Two seconds for a checkpoint: a busy machine may need one.
    let run = ["--ttl", "6s", "-k", "2s", "--on-revoke", "stop", "j", "--", "sh", "-c", job];
    let holder = bench.start(&run);
    bench.written("up");
    let asked = bench.ran(&["revoke", "j", "--within", "40s", "--reason", "an update", "--by", "alice"]);
    assert!(asked.code == 0 && asked.stdout.contains("has released it"), "{asked:?}");
    assert_eq!(bench.written("checkpoint"), "saved");
    let told = finish_started(holder);
    assert_eq!(told.code, 0, "{told:?}");
    assert!(told.stderr.contains("alice requests the release of \"j\""), "{}", told.stderr);
    assert!(told.stderr.contains("(an update): the command is stopped"), "{}", told.stderr);
    bench.assert_free("j");
}

#[test]
fn a_command_has_the_time_that_it_was_given_and_no_more() {
    let bench = Bench::new();
    let job = "echo up >up; exec sleep 60";
    let run = ["--ttl", "4s", "-k", "1s", "--on-revoke", "finish", "j", "--", "sh", "-c", job];
    let holder = bench.start(&run);
    bench.written("up");
    let began = boot_now();
    let asked = bench.ran(&["revoke", "j", "--within", "6s", "--reason", "an update"]);
    assert!(asked.code == 0 && asked.stdout.contains("has released it"), "{asked:?}");
    // It is stopped 1.4 s before its time is over, which is counted from a look before the request.
    assert!(boot_now() - began > Duration::from_secs(1), "stopped at once");
    assert_eq!(finish_started(holder).code, 143);
}

/// Whoever did not ask to be asked is not stopped, and asks the store nothing.
#[test]
fn without_on_revoke_a_command_hears_nobody() {
    let bench = Bench::new();
    let job = "echo up >up; until [ -e go ]; do sleep 0.02; done";
    // It would hear it within a second.
    let holder = bench.start(&["--ttl", "3s", "j", "--", "sh", "-c", job]);
    bench.written("up");
    let asked = bench.ran(&["revoke", "j", "--within", "3s", "--reason", "an update"]);
    assert!(asked.code == 75 && asked.stderr.contains("`run --on-revoke`"), "{asked:?}");
    std::fs::write(bench.scratch.join("go"), "").expect("written");
    let told = finish_started(holder);
    assert!(told.code == 0 && !told.stderr.contains("requests the release of"), "{told:?}");
}

#[test]
fn a_holder_that_refuses_is_forced_out_and_told_by_whom() {
    let bench = Bench::new();
    let run = ["--ttl", "2s", "--on-revoke", "refuse", "j", "--", "sh", "-c", "echo up >up; sleep 60"];
    let holder = bench.start(&run);
    bench.written("up");
    let revoke = |args: &[&str]| bench.ran(&[&["revoke", "j", "--reason", "an update"], args].concat());
    let asked = revoke(&["--within", "40s"]);
    assert!(asked.code == 75 && asked.stderr.contains("the holder refuses"), "{asked:?}");
    assert_eq!(revoke(&["--token", "7"]).code, 76, "nobody has this token");
    let forced = revoke(&["--within", "1s", "--by", "alice", "--force"]);
    assert!(forced.code == 0 && forced.stdout.contains("Forced the holder"), "{forced:?}");
    let told = finish_started(holder);
    assert!(told.code == 76 && told.stderr.contains("revoked by alice: an update"), "{told:?}");
    let nobody = revoke(&[]);
    assert!(nobody.code == 0 && nobody.stdout.contains("Nobody holds"), "{nobody:?}");
}

#[test]
fn a_supervisor_forces_out_who_holds_for_too_long() {
    let bench = Bench::new();
    let run = ["--ttl", "2s", "--on-revoke", "refuse", "j", "--", "sh", "-c", "echo up >up; sleep 60"];
    let holder = bench.start(&run);
    bench.written("up");
    let rules = "every = \"100ms\"\n[[rule]]\nprefix = \"j\"\nheld_at_most = \"300ms\"\nill_after = \"0\"\n";
    let write = |name: &str, text: &str| std::fs::write(bench.scratch.join(name), text).expect("written");
    write("bad.toml", &format!("{rules}force = true\n"));
    let refused = bench.ran(&["supervise", "bad.toml"]);
    assert!(refused.code == 78 && refused.stderr.contains("without asking them first"), "{refused:?}");

    write("rules.toml", &format!("{rules}ask = \"0\"\nforce = true\n"));
    let mut program = bench.program();
    program.args(["supervise", "rules.toml", "-o", "json", "--by", "night watch"]).stdout(Stdio::piped());
    let mut supervisor = Proc::spawn(&mut program).expect("it starts");
    let lines = BufReader::new(supervisor.child_mut().stdout.take().expect("piped")).lines();
    let events: Vec<String> = lines.take(3).filter_map(|line| field(&line.expect("text"), "event")).collect();
    assert_eq!(events, ["ill", "asked", "forced"]);
    let told = finish_started(holder);
    assert!(told.code == 76 && told.stderr.contains("revoked by night watch: held for"), "{told:?}");
}

#[test]
fn a_forced_revocation_keeps_the_name_until_the_holders_deadline() {
    let bench = Bench::new();
    let force = |name: &str, args: &[&str]| {
        let _holder = bench.start(&["--ttl", "5m", name, "-c", &format!("echo up >{name}; sleep 120")]);
        bench.written(name);
        let forced = bench
            .ran(&[&["revoke", name, "--within", "0", "--reason", "an update", "--force"], args].concat());
        assert_eq!(forced.code, 0, "{forced:?}");
        let seen = bench.ran(&["inspect", name, "-o", "json"]).stdout;
        serde_json::from_str::<serde_json::Value>(&seen).expect("JSON")["free_in_ms"].as_u64()
    };
    let kept = force("default", &[]);
    assert!(kept.is_some_and(|ms| (240_000..=300_100).contains(&ms)), "{kept:?}");
    assert_eq!(force("explicit", &["--keep-for", "0"]), None);
}

/// The job reports progress for longer than the limit, and then stops.
#[test]
fn the_supervisor_counts_the_progress_of_a_command() {
    for (flag, report) in [(["--progress-fd", "3"], "echo . >&3"), (["--progress-file", "p"], "echo . >>p")] {
        let bench = Bench::new();
        let job = format!(
            "echo up >up; for i in $(seq 40); do {report}; sleep 0.1; done; echo done >done; sleep 60"
        );
        let _holder = bench.start(&[&flag[..], &["--progress-every", "8s", "j", "-c", &job]].concat());
        bench.written("up");
        let rules = "every = \"200ms\"\n[[rule]]\nprefix = \"j\"\nprogress_within = \"3s\"\n";
        std::fs::write(bench.scratch.join("rules.toml"), rules).expect("written");
        let mut supervisor =
            Proc::spawn(bench.program().args(["supervise", "rules.toml"])).expect("it starts");
        let mut lines = BufReader::new(supervisor.child_mut().stdout.take().expect("piped")).lines();
        let first = lines.next().expect("a notice").expect("text");
        assert!(first.contains("no progress") && bench.exists("done"), "{flag:?}: {first}");
    }
}

/// A quorum does not know who waits.
#[test]
fn a_supervisor_tells_which_limit_the_store_cannot_show() {
    let bench = Bench::new();
    let nodes =
        ["1", "2", "3"].map(|node| format!("node=sqlite%3A%2F%2F{}", bench.path(node).replace('/', "%2F")));
    let quorum = format!("quorum:?{}", nodes.join("&"));
    let holder = bench.start(&["--store", &quorum, "j", "--", "sh", "-c", "echo up >up; sleep 60"]);
    bench.written("up");
    let limits = "waits_at_most = \"1m\"\nheld_at_most = \"300ms\"\n";
    let rules = format!("every = \"100ms\"\n[[rule]]\nprefix = \"j\"\n{limits}");
    std::fs::write(bench.scratch.join("rules.toml"), rules).expect("written");
    let mut program = bench.program();
    program.args(["--store", &quorum, "supervise", "rules.toml", "-o", "json"]).stdout(Stdio::piped());
    let mut supervisor = Proc::spawn(&mut program).expect("it starts");
    let lines = BufReader::new(supervisor.child_mut().stdout.take().expect("piped")).lines();
    let told: Vec<String> = lines.take(2).map(|line| line.expect("text")).collect();
    let events: Vec<_> = told.iter().filter_map(|line| field(line, "event")).collect();
    assert_eq!(events, ["unseen", "suspect"], "once, and it watches on: {told:?}");
    assert!(told[0].contains("who waits"), "{told:?}");
    drop(holder);
}

/// A quorum keeps no fenced values: what needs them is refused before the command runs, and force needs none.
#[test]
fn a_holder_on_a_quorum_is_asked_and_forced_out() {
    let bench = Bench::new();
    let nodes = ["1", "2", "3"].map(|node| {
        let url = format!("sqlite://{}", bench.path(&format!("{node}.db")));
        format!("node={}", url.replace(':', "%3A").replace('/', "%2F"))
    });
    let quorum = format!("quorum:?{}", nodes.join("&"));
    let ran = |args: &[&str]| bench.ran(&[&["--store", quorum.as_str()], args].concat());
    let job = "echo up >up; sleep 120";
    let holder =
        bench.start(&["--store", &quorum, "--ttl", "6s", "--on-revoke=refuse", "j", "--", "sh", "-c", job]);
    bench.written("up");
    let asked = ran(&["revoke", "j", "--within", "40s", "--reason", "an update"]);
    assert!(asked.code == 75 && asked.stderr.contains("refuses"), "{asked:?}");
    let revoke = ["revoke", "j", "--within", "100ms", "--reason", "an update"];
    let forced = ran(&[&revoke[..], &["--force"]].concat());
    assert!(forced.code == 0 && forced.stdout.contains("Forced the holder"), "{forced:?}");
    assert_eq!(finish_started(holder).code, 76);
}

#[test]
fn top_is_one_table_where_nobody_watches() {
    let bench = Bench::new();
    let holder = bench.start(&["--owner", "web-1", "j", "--", "sh", "-c", "echo up >up; sleep 60"]);
    bench.written("up");
    let top = bench.ran(&["top"]);
    assert!(top.code == 0 && top.stdout.contains("1 held, 0 kept"), "{top:?}");
    // One look shows nobody's renewals.
    assert!(top.stdout.contains("held    j     web-1") && !top.stdout.contains('\u{1b}'), "{}", top.stdout);
    assert!(!top.stdout.contains("late") && top.stdout.contains("0 waiting"), "{}", top.stdout);
    drop(holder);
}
