//! What waiters cost on SQLite.

#![cfg(feature = "sqlite")]

use std::time::Duration;

use leasehold_testkit::{Proc, SlowDisk};

use crate::common::{Bench, finish_started};

/// A flush holds the file's only write lock, which the holder's renewals need.
#[test]
fn waiters_flush_nothing_until_they_are_granted() {
    let (bench, disk) = (Bench::new(), SlowDisk::build(Duration::from_millis(1)).expect("a C compiler"));
    let holder = bench.start(&["j", "-c", "echo >held; until [ -e end ]; do sleep 0.05; done"]);
    bench.written("held");
    let start = |_| Proc::spawn(disk.apply(bench.program().args(["run", "-q", "j", "--", "true"])));
    let waiters: Vec<Proc> = (0..3).map(start).collect::<Result<_, _>>().expect("they start");
    bench.wait_for_waiters(&bench.url(), "j", 3);
    assert_eq!(disk.flushes(), 0);
    std::fs::write(bench.scratch.join("end"), "").expect("written");
    for run in [holder].into_iter().chain(waiters) {
        assert_eq!(finish_started(run).code, 0);
    }
    assert!(disk.flushes() >= 3, "each grant is flushed");
}
