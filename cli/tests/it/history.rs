//! The audit log agrees with the store.

#![cfg(feature = "sqlite")]

use std::time::{Duration, Instant};

use crate::common::{Bench, SOON, finish_started};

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
    assert!(!bench.exists("home/.local/state/leasehold/history-quorum.jsonl"));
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
