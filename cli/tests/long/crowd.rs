//! Many waiters on the default store, on a slow disk.

#![cfg(feature = "sqlite")]

use std::process::Stdio;
use std::time::Duration;

use leasehold_testkit::{Proc, SlowDisk, eventually};

use crate::common::{Bench, field, finish_started};

const WAITERS: usize = 200;
/// Unoptimised, this many waiters saturate two cores, so starting and serving them is slow.
const SATURATED: Duration = Duration::from_secs(120);

#[test]
fn the_holder_keeps_its_lease_and_the_queue_moves() {
    let (bench, disk) = (Bench::new(), SlowDisk::build(Duration::from_millis(40)).expect("a C compiler"));
    let start = |script: &str, stderr: Stdio| {
        let mut command = bench.program();
        command.args(["run", "--ttl", "10s", "j", "-c", script]).stdout(Stdio::null()).stderr(stderr);
        Proc::spawn(disk.apply(&mut command)).expect("it starts")
    };
    // After the signal, the job outlasts two TTLs.
    let holder = start("echo >held; until [ -e queued ]; do sleep 0.2; done; sleep 21", Stdio::piped());
    bench.written("held");
    let mut waiters = Vec::new();
    while waiters.len() < WAITERS {
        waiters.extend((0..20).map(|_| start("echo >>ran", Stdio::null())));
        eventually(SATURATED, "the waiters join the queue", || {
            let seen = bench.ran(&["--store", &bench.url(), "inspect", "j", "-o", "json"]);
            (field(&seen.stdout, "waiting")? == waiters.len().to_string()).then_some(())
        });
    }
    std::fs::write(bench.scratch.join("queued"), "").expect("written");
    let held = finish_started(holder);
    assert_eq!(held.code, 0, "{held:?}");
    // Serving them all would take minutes.
    let has_moved = || (bench.scratch.read("ran").len() >= 10).then_some(());
    eventually(SATURATED, "each job takes a few flushes", has_moved);
}
