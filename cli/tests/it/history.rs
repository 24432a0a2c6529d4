//! The audit log agrees with the store.

#![cfg(feature = "sqlite")]

use std::time::{Duration, Instant};

use leasehold_testkit::{Proc, eventually};

use crate::common::suggested::{first, paste};
use crate::common::{Bench, SOON, field, finish_started};

#[test]
fn a_killed_holder_is_not_shown_as_held() {
    let bench = Bench::new();
    let mut holder = bench.start(&["--history", "auto", "--ttl", "2s", "j", "-c", "echo up >up; sleep 60"]);
    bench.written("up");
    let shown =
        || (bench.ran(&["history", "j"]).stdout, bench.ran(&["timeline"]).stdout.contains("class=\"held\""));
    let (table, is_drawn_held) = shown();
    assert!(table.ends_with(" held\n") && is_drawn_held, "{table}");
    holder.kill();
    holder.wait_gone(SOON, "its guardian ends the job");
    let began = Instant::now();
    while !bench.ran(&["inspect", "j"]).stdout.contains("nobody holds") {
        assert!(began.elapsed() < SOON, "the lease does not expire");
        std::thread::sleep(Duration::from_millis(200));
    }
    let (table, is_drawn_held) = shown();
    assert!(table.ends_with(" no end recorded\n") && !is_drawn_held, "{table}");
}

#[test]
fn a_quorum_of_sql_stores_keeps_the_history_in_its_nodes() {
    let bench = Bench::new();
    let nodes = ["1", "2", "3"].map(|node| format!("sqlite://{}", bench.path(&format!("{node}.db"))));
    let quorum = format!("quorum:?node={}", nodes.join("&node="));
    assert_eq!(
        bench.ran(&["--store", &quorum, "run", "--history", "auto", "--owner", "web-1", "j", "true"]).code,
        0
    );
    assert!(!bench.exists("home/.local/state/leasehold"));
    let table = bench.ran(&["--store", &quorum, "history", "j"]).stdout;
    assert!(table.lines().count() == 2 && table.ends_with("web-1  released\n"), "{table}");
}

#[test]
fn a_lost_lease_leaves_no_record_unwritten() {
    let bench = Bench::new();
    let holder =
        bench.start(&["--history=auto", "--ttl=3s", "--shared", "j", "sh", "-c", "echo up >up; sleep 120"]);
    bench.written("up");
    bench.force_release("j");
    let lost = finish_started(holder);
    assert!(lost.code == 76 && !lost.stderr.contains("could not be written"), "{lost:?}");
}

#[test]
fn each_end_names_who_caused_it_and_why() {
    let bench = Bench::new();
    let start = |name: &str, flags: &[&str]| {
        let file = name.replace('/', "-");
        let holder = bench.start(&[flags, &[name, "-c", &format!("echo up >{file}; sleep 600")]].concat());
        bench.written(&file);
        holder
    };
    let end = |line: &str| {
        let ran =
            bench.ran(&line.split(' ').chain(["--by", "alice", "--reason", "an update"]).collect::<Vec<_>>());
        assert!(ran.code == 0 && !ran.stderr.contains("warning"), "{line}: {ran:?}");
    };
    // Only the holder knows this file, and a dead one records nothing.
    let alive = start("a/alive", &["--history=log"]);
    let obedient = start("a/obedient", &["--history=auto", "--on-revoke=stop"]);
    for (name, mode) in [("a/dead", "-x"), ("a/reader", "--shared"), ("a/permit", "--limit=2"), ("b", "-x")] {
        start(name, &["--history=auto", "--ttl=1h", mode]).kill_all();
    }
    end("revoke a/alive --force --within 0");
    end("revoke a/obedient --within 5m");
    end("revoke a/reader --force --within 0");
    end("revoke a/permit --force --within 0");
    end(&format!("force-release a/dead --token {}", bench.token("a/dead")));
    assert_eq!([alive, obedient].map(|holder| finish_started(holder).code), [76, 143]);
    assert_eq!(bench.ran(&["acquire", "a/freeze", "--for", "1h", "--history", "auto"]).code, 0);
    paste(&bench, first(&bench.ran(&["inspect", "a/freeze"]).stdout));

    let history = ["history", "--prefix", "a/", "-f", "auto", "-f", "log"];
    let table = bench.ran(&history).stdout;
    let forced = "  revoked by alice: an update";
    let ends = [
        ("NAME", "  END"),
        ("a/alive", forced),
        ("a/obedient", "  released at the request of alice: an update"),
        ("a/dead", forced),
        ("a/reader", forced),
        ("a/permit", forced),
        ("a/freeze", "  released by tester@"),
    ];
    assert_eq!(table.lines().count(), ends.len(), "{table}");
    assert!(
        table.lines().zip(ends).all(|(row, (name, end))| row.starts_with(name) && row.contains(end)),
        "{table}"
    );
    let json = bench.ran(&["history", "a/dead", "--json"]).stdout;
    let fields = ["end", "ended_by", "reason"].map(|name| field(&json, name).unwrap_or_default());
    assert_eq!(fields, ["revoked", "alice", "an update"]);
}

#[test]
fn a_supervisor_records_whom_it_forces_out() {
    let bench = Bench::new();
    let mut holder = bench.start(&["--history=auto", "--ttl=1h", "j", "-c", "echo up >up; sleep 600"]);
    bench.written("up");
    holder.kill_all();
    let rule = "prefix = 'j'\nheld_at_most = '1ms'\nill_after = '0'\nask = '0'\nforce = true";
    std::fs::write(bench.path("rules"), format!("every = '100ms'\n[[rule]]\n{rule}")).expect("written");
    let _supervisor =
        Proc::spawn(bench.program().args(["supervise", "rules", "--by", "watch"])).expect("it starts");
    eventually(SOON, "the end is recorded", || {
        bench.ran(&["history", "j"]).stdout.contains("revoked by watch: held for").then_some(())
    });
}
