//! Reads and watches of many names.

use leasehold_core::{LeaseBackend, Observe, ReleaseRequest};

use crate::support::*;

#[tokio::test]
async fn a_thousand_permits_cost_one_read_and_one_watch() {
    let fixture = Fixture::new().await;
    let (backend, rival) = (&fixture.backend, fixture.rival().await);
    let mut names: Vec<_> = (0..1000).map(|index| name(&format!("a-b#permit-{index}"))).collect();
    let held = grant(&rival, "a-b#permit-70", TTL).await;
    // Inside the range, but not asked for.
    fixture.server.must(["put", &key("a-b#permit-7x"), "foreign"]);

    let (mut watcher, before) = (backend.watch(&names).await.expect("a watcher"), backend.counters().0);
    assert_eq!(watcher.inspect().await.expect("an answer")[70].free_in, Some(TTL));
    assert_eq!(backend.counters().0 - before, 2);

    // A release that keeps the name is a put.
    let mut keeping = ReleaseRequest::new(held.claim(), now());
    keeping.keep_for = TTL;
    rival.release(&keeping).await.expect("released");
    tokio::time::timeout(TTL, watcher.changed()).await.expect("a signal");
    assert_eq!(watcher.released(), Some(70));

    names.push(name("a-b"));
    let mut waiters = Vec::new();
    for text in ["a-b#permit-70", "a-b#permit-70", "a-b"] {
        waiters.push(rival.waiter(&request(text, TTL)).await.expect("a waiter"));
    }
    let before = backend.counters().0;
    let seen = backend.inspect_many(&names).await.expect("an answer");
    assert_eq!(backend.counters().0 - before, 1);
    assert_eq!([7, 70, 700, 1000].map(|at| seen[at].waiting), [0, 2, 0, 1].map(Some));
    assert!(seen[70].holders.is_empty() && seen[70].free_in.is_some(), "{:?}", seen[70]);
}
