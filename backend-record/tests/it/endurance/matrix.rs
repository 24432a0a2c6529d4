//! The whole matrix, on stores whose pools are so small that a few dozen callers overload them.

use std::sync::OnceLock;

use leasehold_conformance::Case;
use leasehold_core::{Declared, MemoryBackend, Wakeups};

use super::pooled::Pooled;
use super::*;

pub(super) const CONNECTIONS: usize = 2;

fn record(has_queue: bool) -> Store {
    let mut options = Options::new("record-remote");
    (options.can_list, options.has_queue, options.connections) = (true, has_queue, CONNECTIONS);
    (options.keys_per_read, options.keys_per_write) = (128, 128);
    store(options, None)
}

fn pooled() -> Store {
    let (server, memory, wakeups) = (Server::new(Options::new("unused")), OnceLock::new(), Wakeups::new());
    let state = Arc::clone(&server.state);
    let connect = move |context: BackendContext| {
        let store = memory.get_or_init(|| MemoryBackend::new(context.clone())).clone();
        std::future::ready(Ok(Pooled::new(store, Arc::clone(&state), Arc::clone(&wakeups), context)))
    };
    Store::new("pooled", connect).on_context_clock().controlled_by(server)
}

/// Runs the cells whose names contain `filter` and `LEASEHOLD_TEST_CELLS`, and lists those that do not pass.
fn pass(store: fn() -> Store, filter: &str) {
    let chosen = std::env::var("LEASEHOLD_TEST_CELLS").unwrap_or_default();
    let cells: Vec<&Case> = endurance::MATRIX.iter().filter(|case| case.name.contains(filter)).collect();
    assert!(!cells.is_empty(), "no cell has {filter}");
    let cells: Vec<_> = cells.into_iter().filter(|case| case.name.contains(&chosen)).collect();
    let (suite, mut rows) = (Suite::new(move || Box::new(store())).expect("connected"), Vec::new());
    suite.run(&cells, 1, &AtomicBool::new(false), |row| rows.push(row));
    assert_eq!(rows.len(), cells.len());
    let failures = rows.iter().filter_map(|row| match &row.outcome {
        Outcome::Passed => None,
        Outcome::Failed(why) | Outcome::Ignored(why) => {
            Some(format!("{}: {}", row.case.name, why.lines().next()?))
        }
    });
    let failures: Vec<_> = failures.collect();
    // A summary shows only the first line.
    assert!(
        failures.is_empty(),
        "{}\n{} of {} cells failed",
        failures.join("\n"),
        failures.len(),
        cells.len()
    );
}

#[test]
fn with_native_readers_and_permits() {
    pass(pooled, "/");
}

#[test]
fn with_emulated_permits() {
    pass(|| record(true), "/");
}

#[test]
fn with_readers_and_no_queue() {
    pass(|| record(false), "/read_lock/");
}

#[test]
fn kinds_that_a_store_lacks_are_refused() {
    fn plain() -> Store {
        let (profile, memory) = (MemoryBackend::PROFILE.with_shared(Declared::No), OnceLock::new());
        let connect = move |context: BackendContext| {
            let create = || {
                MemoryBackend::declaring(profile.clone().with_joint_renewal(Declared::No), context.clone())
            };
            std::future::ready(Ok(memory.get_or_init(create).shared_with(context)))
        };
        Store::new("plain", connect).on_context_clock().controlled_by(Server::new(Options::new("unused")))
    }
    pass(plain, "/read_lock/one_name/");
    pass(plain, "/detached/one_name/");
}
