//! Goal: a store that is closed has nothing open any more, also when calls are under way: no descriptor, no
//! thread and no lock of SQLite's stays until the last clone is dropped.
//!
//! Method: many closings beside calls of all kinds, each with a clone that is kept. What this process has
//! open is read from `/proc`, hence a test binary of its own.

use std::path::Path;
use std::sync::Arc;

use futures_util::FutureExt;
use leasehold_core::{LeaseBackend, Watchdog};

use crate::support::{TTL, close_amid_calls, connect, grant, request, try_attempt};

const CLOSINGS: usize = 60;

/// What this process has open in a directory, inotify's descriptors and the threads of SQLite.
fn left_open(dir: &Path) -> Vec<String> {
    let fds = std::fs::read_dir("/proc/self/fd").expect("/proc").flatten();
    let mut left: Vec<String> = fds
        .filter_map(|fd| std::fs::read_link(fd.path()).ok())
        .filter(|target| target.starts_with(dir) || target.ends_with("anon_inode:inotify"))
        .map(|target| target.display().to_string())
        .collect();
    let threads = std::fs::read_dir("/proc/self/task").expect("/proc").flatten();
    let names = threads.filter_map(|task| std::fs::read_to_string(task.path().join("comm")).ok());
    left.extend(names.filter(|name| name.starts_with("leasehold-sql")));
    left
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_store_has_nothing_open_whatever_was_under_way() {
    leasehold_testkit::own_process!();
    let watchdog = Watchdog::start().expect("watchdog");
    let dir = tempfile::tempdir_in("/dev/shm").expect("a directory");
    let (mut answered, mut dirty) = (0, 0);
    let mut kept = Vec::new();
    for closing in 0..CLOSINGS {
        let backend = connect(dir.path().join(format!("{closing}.db")), &watchdog).await;
        let backend: Arc<dyn LeaseBackend> = Arc::new(backend);
        assert!(!left_open(dir.path()).is_empty(), "nothing is open: what is looked for is not found");
        // Another client holds a name, and keeps the log in place over the close.
        let rival = connect(dir.path().join(format!("{closing}.db")), &watchdog).await;
        grant(&rival, "taken", TTL).await;
        // A refusal is two statements, and the close comes between them.
        let asking = request("taken", TTL);
        let mut halfway = Box::pin(try_attempt(&*backend, &asking));
        let is_under_way = halfway.as_mut().now_or_never().is_none();
        answered += close_amid_calls(&backend).await;
        if is_under_way {
            let _ = halfway.as_mut().await;
        }
        drop(halfway);
        rival.close().await;
        // SQLite's threads end a moment after they were told to: a bounded poll.
        let give_up = std::time::Instant::now() + std::time::Duration::from_secs(2);
        let left = loop {
            let left = left_open(dir.path());
            if left.is_empty() || std::time::Instant::now() >= give_up {
                break left;
            }
            tokio::task::yield_now().await;
        };
        if !left.is_empty() {
            println!("closing {closing} left {left:?}");
            dirty += 1;
            // What is left must not be counted again.
            drop(backend);
            while !left_open(dir.path()).is_empty() {
                tokio::task::yield_now().await;
            }
        } else {
            kept.push(backend);
        }
    }
    println!("{answered} calls answered, {dirty} of {CLOSINGS} closings left something open");
    assert_eq!(dirty, 0);
}
