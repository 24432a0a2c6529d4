//! Goal: the suite seals only a namespace that a harness has set aside for that.
//!
//! Method: one memory backend stands for somebody's real namespace, and the cases of every facet run against it.

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use leasehold_conformance::fixtures::grant;
use leasehold_conformance::{Need, Outcome, Row, Store, Suite};
use leasehold_core::backend::Movable;
use leasehold_core::{MemoryBackend, Watchdog};

fn harness(real: &MemoryBackend) -> Store {
    let real = real.clone();
    Store::new("real", move |context| std::future::ready(Ok(real.shared_with(context)))).shared()
}

/// Runs the cases against a harness of `real`, checks that it still grants in its epoch, and returns the rows of the cases
/// that need a namespace of their own.
fn isolated_rows(of: fn(&MemoryBackend) -> Store) -> Vec<Row> {
    let watchdog = Watchdog::start().expect("threads");
    let real = MemoryBackend::new(watchdog.context());
    let theirs = real.clone();
    let suite = Suite::new(move || Box::new(of(&theirs))).expect("it is there");
    let mut rows = Vec::new();
    let cases = [Suite::chosen("movable/"), Suite::chosen("member/")].concat();
    suite.run(&cases, 4, &AtomicBool::new(false), |row| rows.push(row));
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        assert_eq!(real.epoch().await.expect("answered"), 0);
        assert_eq!(grant(&real, "theirs", Duration::from_secs(60)).await.token.epoch(), 0);
    });
    rows.retain(|row| row.case.needs.contains(&Need::ISOLATED));
    assert!(rows.len() >= 6, "{rows:?}");
    rows
}

#[test]
fn a_shared_store_is_never_sealed() {
    for row in isolated_rows(harness) {
        assert!(matches!(&row.outcome, Outcome::Ignored(why) if why.contains("seal")), "{row:?}");
    }
}

#[test]
fn a_harness_that_ignores_the_namespace_seals_nothing() {
    let careless = |real: &MemoryBackend| {
        let same = real.clone();
        harness(real).isolating(move |_| harness(&same))
    };
    let rows = isolated_rows(careless);
    for row in rows {
        assert!(
            matches!(&row.outcome, Outcome::Failed(why) if why.contains("nothing was sealed")),
            "{row:?}"
        );
    }
}
