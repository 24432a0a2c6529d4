//! The operator commands on readers and permits, and runs inside runs.

#![cfg(feature = "sqlite")]

use std::io::{BufRead, BufReader};

use leasehold_testkit::{Proc, eventually};
use serde_json::Value;

use crate::common::{Bench, SOON, field, finish_started};

const LEASEHOLD: &str = env!("CARGO_BIN_EXE_leasehold");

/// Starts a run of `j` labelled `label`. Its job writes its fingerprint to that file, and runs `then` once `stop` exists.
fn hold(bench: &Bench, label: &str, flags: &[&str], then: &str) -> (Proc, String) {
    let job = format!("echo $LEASEHOLD_OWNER >{label}; until [ -e stop ]; do sleep 0.05; done; {then}");
    let run = bench.start(&[flags, &["--owner", label, "j", "sh", "-c", &job, LEASEHOLD]].concat());
    (run, bench.written(label))
}

fn stop(bench: &Bench) {
    std::fs::write(bench.path("stop"), "").expect("written");
}

fn wait_for_permit_waiters(bench: &Bench, count: u64) {
    eventually(SOON, "the waiters are queued", || {
        (json(bench, &["inspect", "j"])["permits"]["taken"][0]["waiting"] == count).then_some(())
    });
}

fn json(bench: &Bench, args: &[&str]) -> Value {
    serde_json::from_str(&bench.ran(&[args, &["-o", "json"]].concat()).stdout).expect("JSON")
}

#[test]
fn each_holder_is_shown_under_the_given_name() {
    for (flag, mode) in [("--shared", "shared"), ("--limit=2", "permit")] {
        let bench = Bench::new();
        let holders = ["a", "b"].map(|label| hold(&bench, label, &[flag, "--history", "auto"], ""));
        let _waiter = bench.start(&[if mode == "shared" { "-x" } else { flag }, "j", "true"]);
        eventually(SOON, "the waiter is counted", || {
            bench.ran(&["top"]).stdout.contains("2 held, 0 kept, 1 waiting").then_some(())
        });
        for command in [&["list"][..], &["top"], &["inspect", "j"], &["history", "j"]] {
            let text = bench.ran(command).stdout;
            let rows: Vec<Vec<_>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
            assert_eq!(rows.iter().filter(|row| row.contains(&mode)).count(), 2, "{text}");
            for (_, fingerprint) in &holders {
                let shown = if command[0] == "top" { format!("#{fingerprint}") } else { fingerprint.clone() };
                let row = rows.iter().find(|row| row.contains(&shown.as_str())).expect(&text);
                assert!(row.contains(if command[0] == "history" { &"held" } else { &"j" }), "{text}");
            }
            assert!(!text.contains("leasehold:"), "{text}");
        }
        let seen = json(&bench, &["inspect", "j"]);
        let held_by = seen["held_by"].as_array().expect("a list");
        assert!(held_by.len() == 2 && held_by.iter().all(|holder| holder["mode"] == mode), "{seen}");
        let listed = json(&bench, &["list", "j"]);
        assert!(listed[1]["given_name"] == "j" && listed[1]["held_by"][0]["mode"] == mode, "{listed}");
    }
}

#[test]
fn revoke_succeeds_only_when_all_holders_have_left() {
    for flag in ["--shared", "--limit=2"] {
        let bench = Bench::new();
        let (obeys, _) = hold(&bench, "a", &[flag, "--ttl=3s", "--on-revoke=stop"], "");
        let (deaf, fingerprint) = hold(&bench, "b", &[flag, "--ttl=3s"], "");
        let revoke = |args: &[&str]| bench.ran(&[&["revoke", "j", "--reason", "test"], args].concat());
        let asked = revoke(&["--within", "4s"]);
        assert!(asked.code == 75 && asked.stderr.contains(&fingerprint), "{asked:?}");
        assert_eq!(finish_started(obeys).code, 143);
        let forced = revoke(&["--within", "0", "--force", "--keep-for", "0"]);
        assert_eq!(forced.code, 0, "{forced:?}");
        assert_eq!(json(&bench, &["list", "j"]), serde_json::json!([]));
        assert_eq!(finish_started(deaf).code, 76);
    }
}

#[test]
fn revoke_asks_one_holder_by_its_fingerprint() {
    for flag in ["--shared", "--limit=2"] {
        let bench = Bench::new();
        let [(asked, fingerprint), (other, _)] =
            ["a", "b"].map(|label| hold(&bench, label, &[flag, "--ttl=6s", "--on-revoke=stop"], "$0 check"));
        let revoke = || bench.ran(&["revoke", "j", "--holder", &fingerprint, "--reason", "test"]).code;
        assert_eq!([revoke(), finish_started(asked).code, revoke()], [0, 143, 76]);
        stop(&bench);
        assert_eq!(finish_started(other).code, 0);
    }
}

#[test]
fn list_has_an_entry_for_each_reader() {
    let bench = Bench::new();
    let _readers = ["a", "b"].map(|label| hold(&bench, label, &["--shared"], ""));
    let list = |prefix: &str| json(&bench, &["list", prefix]).as_array().expect("a list").clone();
    let (all, counts) =
        (list("j"), ["j", "j#", "j#reader-", "j#permit-", "k#"].map(|prefix| list(prefix).len()));
    assert_eq!(counts, [3, 2, 2, 0, 0]);
    let readers: Vec<_> = all.iter().flat_map(|entry| entry["held_by"].as_array().expect("a list")).collect();
    assert_eq!(readers.len(), 2, "each holder is listed once: {all:?}");
    for reader in readers {
        let entry = all.iter().find(|entry| entry["name"] == reader["lease"]).expect("its entry");
        assert_eq!(entry["held_by"], serde_json::json!([reader]));
        assert!(entry["given_name"] == "j" && entry["holders"][0]["label"] == reader["label"], "{entry}");
        assert_eq!(list(entry["name"].as_str().expect("a name"))[0]["name"], entry["name"]);
    }
}

#[test]
fn a_readers_lease_reaches_that_reader_alone() {
    let bench = Bench::new();
    let flags = ["--shared", "--ttl=6s", "--on-revoke=stop"];
    let [asked, forced, other] = ["a", "b", "c"].map(|label| hold(&bench, label, &flags, "$0 check"));
    let seen = json(&bench, &["inspect", "j"]);
    let lease = seen["held_by"][0]["lease"].as_str().expect("a name");
    assert_eq!(json(&bench, &["list", lease])[0]["held_by"][0]["lease"], lease);
    let [first, second] = [&asked.1, &forced.1].map(|fingerprint| {
        let mut all = seen["held_by"].as_array().expect("a list").iter();
        let lease = all.find(|one| one["fingerprint"] == **fingerprint).and_then(|one| one["lease"].as_str());
        lease.expect("it is shown")
    });
    assert!(first.starts_with("j#reader-") && bench.ran(&["inspect", "j"]).stdout.contains(first), "{seen}");
    let one = json(&bench, &["inspect", first]);
    assert!(one["held_by"][0]["fingerprint"] == *asked.1 && one["held_by"][1].is_null(), "{one}");
    let token = one["held_by"][0]["token"].as_str().expect("a token");
    assert_eq!(bench.ran(&["revoke", first, "--reason=test"]).code, 0);
    let released = bench.ran(&["force-release", second, "--token", token, "--reason=test"]);
    assert!(released.code == 0 && !released.stdout.contains("left 0"), "{released:?}");
    stop(&bench);
    assert_eq!([asked, forced, other].map(|(run, _)| finish_started(run).code), [143, 76, 0]);
}

#[test]
fn forcing_all_readers_out_by_their_token_keeps_the_name() {
    let bench = Bench::new();
    let _readers = ["a", "b"].map(|label| hold(&bench, label, &["--shared"], ""));
    let seen = json(&bench, &["inspect", "j"]);
    let token = seen["held_by"][0]["token"].as_str().expect("a token");
    assert_eq!(
        bench.ran(&["force-release", "j", "--token", token, "--keep-for=5m", "--reason=test"]).code,
        0
    );
    assert_eq!(bench.ran(&["run", "-n", "j", "true"]).code, 75);
    stop(&bench);
}

#[test]
fn a_forced_release_keeps_the_name_until_the_old_lease_would_have_expired() {
    for (mode, rival) in [("-x", "-x"), ("--shared", "-x"), ("--limit=1", "--limit=1")] {
        for by_token in [true, false] {
            let bench = Bench::new();
            let (_run, fingerprint) = hold(&bench, "a", &[mode, "--ttl=630s"], "");
            let seen = json(&bench, &["inspect", "j"]);
            let token = seen["held_by"][0]["token"].as_str().expect("a token");
            let force =
                |whom: [&str; 2]| bench.ran(&["force-release", "j", whom[0], whom[1], "--reason=test"]);
            let next = || bench.ran(&["run", "-n", rival, "j", "true"]).code;
            let forced = force(if by_token { ["--token", token] } else { ["--holder", &fingerprint] });
            assert!(forced.code == 0 && forced.stdout.contains("stays taken for 10m"), "{mode}: {forced:?}");
            assert_eq!(next(), 75, "{mode}: the old job is still running");
            assert_eq!(
                [force(["--token", token]).code, next()],
                [0, 0],
                "{mode}: a kept name is freed at once"
            );
            stop(&bench);
        }
    }
}

#[test]
fn revoke_frees_a_group_of_the_last_releases_readers() {
    let bench = Bench::new();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let client = leasehold::client(&bench.url()).await.expect("connected");
        let (owner, ttl) = (leasehold::backend::OwnerId::random(), std::time::Duration::from_secs(600));
        let now = leasehold::backend::Clock::now(&leasehold::backend::SystemClock);
        let mut group = leasehold_core::AcquireRequest::new("j".parse().expect("a name"), owner, ttl, now);
        let meta = [("leasehold.readers", format!("{}/{}", owner.to_hex(), ttl.as_nanos()))];
        group.holder_info = leasehold::HolderInfo::new("readers", meta).expect("legal");
        client.backend().acquire(&group).await.expect("answered");
        client.shutdown(SOON).await;
    });
    // The key has the group's owner ID.
    for shown in ["table", "json"].map(|output| bench.ran(&["inspect", "j", "-o", output]).stdout) {
        assert!(shown.contains("readers") && !shown.contains("leasehold.readers"), "{shown}");
    }
    let revoke =
        |args: &[&str]| bench.ran(&[&["revoke", "j", "--reason=test", "--within=0"], args].concat()).code;
    assert_eq!([revoke(&[]), revoke(&["--force", "--keep-for=0"])], [75, 0]);
    bench.assert_free("j");
}

#[test]
fn one_holder_is_forced_out_and_only_its_check_fails() {
    for flag in ["--shared", "--limit=2"] {
        let bench = Bench::new();
        let (forced, fingerprint) = hold(&bench, "a", &[flag, "--ttl=5m"], "$0 check; echo $? >checked");
        let (other, _) = hold(&bench, "b", &[flag, "--ttl=5m"], "$0 check && $0 fence $LEASEHOLD_NAME");
        let ran = bench.ran(&["force-release", "j", "--holder", &fingerprint, "--reason", "test"]);
        assert_eq!(ran.code, 0, "{ran:?}");
        let again = bench.ran(&["force-release", "j", "--holder", &fingerprint, "--reason", "test"]);
        assert_eq!(again.code, 76, "{again:?}");
        stop(&bench);
        assert_eq!(bench.written("checked"), "76");
        assert_eq!((finish_started(forced).code, finish_started(other).code), (76, 0));
    }
}

#[test]
fn permits_fence_separately_under_the_given_name() {
    let bench = Bench::new();
    let job = "[ $LEASEHOLD_NAME = j ] && $0 fence j && $0 check $LEASEHOLD_LEASE";
    let (older, _) = hold(&bench, "a", &["--limit=2"], job);
    let newer = bench.ran(&["run", "--limit=2", "j", "sh", "-c", job, LEASEHOLD]);
    stop(&bench);
    assert_eq!((newer.code, finish_started(older).code), (0, 0), "{newer:?}");
}

#[test]
fn the_supervisor_evicts_only_the_reader_without_progress() {
    let bench = Bench::new();
    let job = "echo up >up; until [ -e stop ]; do echo . >&3; sleep 0.1; done";
    let working =
        bench.start(&["--shared", "--ttl=6s", "--progress-every=8s", "--progress-fd=3", "j", "-c", job]);
    bench.written("up");
    let (hung, fingerprint) = hold(&bench, "a", &["--shared", "--ttl=6s"], "");
    let limits = "progress_within = \"4s\"\nill_after = 0\nask = 0\nforce = true\n";
    std::fs::write(bench.path("rules"), format!("every = 0.2\n[[rule]]\nprefix = \"j\"\n{limits}"))
        .expect("written");
    let mut supervisor =
        Proc::spawn(bench.program().args(["supervise", "rules", "-o", "json"])).expect("it starts");
    let mut lines = BufReader::new(supervisor.child_mut().stdout.take().expect("piped")).lines();
    for event in ["ill", "asked", "forced"] {
        let line = lines.next().expect("a notice").expect("text");
        let told = ["event", "given_name", "mode", "fingerprint"].map(|name| field(&line, name).expect(name));
        assert_eq!(told, [event, "j", "shared", &fingerprint]);
    }
    assert_eq!(finish_started(hung).code, 76);
    stop(&bench);
    assert_eq!(finish_started(working).code, 0);
}

#[test]
fn a_revoked_leader_campaigns_again_after_the_others() {
    let bench = Bench::new();
    let elect = |label: &str| {
        let job = format!("echo {label} >>terms; exec sleep 60");
        Proc::spawn(bench.program().args(["elect", "--ttl=3s", "--on-revoke=stop", "j", "-c", &job]))
            .expect("it starts")
    };
    let _first = elect("a");
    bench.written("terms");
    let _second = elect("b");
    bench.wait_for_waiters(&bench.url(), "j", 1);
    for terms in ["a\nb", "a\nb\na"] {
        assert_eq!(bench.ran(&["revoke", "j", "--reason", "test"]).code, 0);
        eventually(SOON, terms, || (bench.written("terms") == terms).then_some(()));
    }
}

#[test]
fn a_run_that_would_wait_for_an_ancestor_fails_at_once() {
    let bench = Bench::new();
    let other_store = format!("-x j, --store sqlite://{} j", bench.path("other.db"));
    for (runs, code) in [
        ("-x j, --shared j", 64),
        ("--shared j, -x j", 64),
        ("-x j, -x k, -x j", 64),
        ("--limit=2 j, --limit=2 j, --limit=2 j", 64),
        ("-x j, --limit=2 j", 64),
        ("--shared j, --limit=2 j", 64),
        ("--limit=2 j, -x j", 64),
        ("--limit=2 j, --shared j", 64),
        ("-x j, -n j", 75),
        ("--shared j, --shared j", 0),
        ("--limit=2 j, --limit=2 j", 0),
        (&other_store, 0),
    ] {
        let nested = runs.split(", ").flat_map(|run| [LEASEHOLD, "run"].into_iter().chain(run.split(' ')));
        let ran = bench.ran(&nested.skip(1).chain(["true"]).collect::<Vec<_>>());
        assert!(ran.code == code && ran.stderr.contains("wait forever") == (code == 64), "{runs}: {ran:?}");
    }
}

#[test]
fn a_nested_reader_does_not_wait_behind_a_writer() {
    let bench = Bench::new();
    let job = "while $0 run --shared j true; c=$?; [ $c = 0 ]; do sleep 0.1; done; exit $c";
    let (reader, _) = hold(&bench, "a", &["--shared"], job);
    let writer = bench.start(&["j", "true"]);
    stop(&bench);
    let ran = finish_started(reader);
    assert!(ran.code == 64 && ran.stderr.contains("a writer waits"), "{ran:?}");
    assert_eq!(finish_started(writer).code, 0);
}

#[test]
fn a_reader_keeps_its_duration_beside_a_shorter_one() {
    let bench = Bench::new();
    let (long, _) = hold(&bench, "a", &["--shared", "--history", "auto"], "");
    assert_eq!(bench.ran(&["run", "--shared", "--history", "auto", "j", "true"]).code, 0);
    stop(&bench);
    assert_eq!(finish_started(long).code, 0);
    let holds = json(&bench, &["history", "j"])["holds"].take();
    assert!(
        holds[0]["until"].as_str() > holds[1]["until"].as_str() && holds[1]["end"] == "released",
        "{holds}"
    );
}

#[test]
fn a_nested_run_does_not_wait_behind_a_waiter_for_its_parents_permit() {
    let bench = Bench::new();
    let (parent, _) = hold(&bench, "a", &["--limit=2"], "$0 run --limit=2 j true");
    let waiter = bench.start(&["--limit=2", "--permits=2", "j", "true"]);
    wait_for_permit_waiters(&bench, 1);
    stop(&bench);
    let ran = finish_started(parent);
    assert!(ran.code == 64 && ran.stderr.contains("has a waiter"), "{ran:?}");
    assert_eq!(finish_started(waiter).code, 0);
}

#[test]
fn a_nested_run_fails_once_a_waiter_for_its_parents_permit_is_first() {
    let bench = Bench::new();
    let (parent, _) = hold(&bench, "a", &["--limit=2"], "$0 run --limit=2 j true");
    let other = bench.start(&["--limit=2", "j", "-c", "echo up >up; until [ -e down ]; do sleep 0.05; done"]);
    bench.written("up");
    let first = bench.start(&["--limit=2", "j", "true"]);
    wait_for_permit_waiters(&bench, 1);
    let second = bench.start(&["--limit=2", "--permits=2", "j", "true"]);
    wait_for_permit_waiters(&bench, 2);
    stop(&bench);
    wait_for_permit_waiters(&bench, 3);
    std::fs::write(bench.path("down"), "").expect("written");
    let ran = finish_started(parent);
    assert!(ran.code == 64 && ran.stderr.contains("has a waiter"), "{ran:?}");
    assert_eq!([other, first, second].map(|run| finish_started(run).code), [0; 3]);
}

#[test]
fn a_job_with_several_permits_cannot_fence() {
    let bench = Bench::new();
    for job in ["$0 fence j", "$0 fence $LEASEHOLD_LEASE", "$0 fence j --replace file"] {
        let ran = bench.ran(&["run", "--limit=2", "--permits=2", "j", "sh", "-c", job, LEASEHOLD]);
        assert!(ran.code == 64 && ran.stderr.contains("several permits"), "{job}: {ran:?}");
    }
}

#[test]
fn existing_marks_stay_in_force_under_a_permit() {
    let bench = Bench::new();
    let under_permit = |job: &str| bench.ran(&["run", "--limit=1", "j", "sh", "-c", job, LEASEHOLD]).code;
    let fence = |args: &[&str]| bench.ran(&[&["fence", "--token", "2"], args].concat()).code;
    assert_eq!([fence(&["j"]), under_permit("$0 fence j"), fence(&["j"])], [0, 0, 76]);
    for (name, file) in [("j", "one"), ("j#permit-0", "two")] {
        let (old, new) = ([name, "--replace", file], format!("$0 fence j --replace {file}"));
        assert_eq!([fence(&old), under_permit(&new), fence(&old)], [0, 0, 76], "{name}");
    }
}

#[test]
fn a_kept_permit_is_cleared_by_its_token() {
    let bench = Bench::new();
    let ran = bench.ran(&["run", "--limit=1", "--min-hold=5m", "j", "-c", "echo $LEASEHOLD_TOKEN"]);
    let force = |token: &str| bench.ran(&["force-release", "j", "--token", token, "--reason", "test"]);
    let missed = force("1");
    assert!(missed.code == 76 && missed.stderr.contains("j#permit-0"), "{missed:?}");
    assert_eq!(force(ran.stdout.trim()).code, 0);
    assert_eq!(bench.ran(&["run", "-n", "--limit=1", "j", "true"]).code, 0);
}
