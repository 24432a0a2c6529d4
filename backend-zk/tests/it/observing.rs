//! Reads and watches of many names.

use std::time::Duration;

use futures_util::FutureExt;
use leasehold_core::{LeaseName, Observe};
use leasehold_testkit::zk::ZkOptions;

use crate::support::*;

#[tokio::test(flavor = "multi_thread")]
async fn more_names_than_fit_into_a_packet_are_read_and_watched() {
    // One call sends 1.4 MB to a server that has just started, beside other tests.
    let fixture = Fixture::with(ZkOptions::new(), |config| config.op_timeout = Duration::from_secs(20)).await;
    let backend = &fixture.backend;
    let names: Vec<LeaseName> = (0..3_000).map(|at| name(&format!("{}{at}", "#".repeat(150)))).collect();
    let last = grant(backend, names[2_999].as_str(), TTL).await;
    grant(backend, names[0].as_str(), TTL).await;
    let mut watcher = backend.watch(&names).await.expect("a watcher");
    let (calls, _) = backend.counters();
    let seen = watcher.inspect().await.expect("an answer");
    assert_eq!(backend.counters().0 - calls, 3, "the watch, the directories and the holders");
    let held: Vec<&LeaseName> = seen.iter().filter(|it| it.holder().is_some()).map(|it| &it.name).collect();
    assert_eq!(held, [&names[0], &names[2_999]]);
    // A refused attempt deletes a node too.
    refusal(backend, names[0].as_str(), TTL).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(watcher.changed().now_or_never().is_none());
    release(backend, &last).await;
    tokio::time::timeout(Duration::from_secs(10), watcher.changed()).await.expect("a signal");
    assert_eq!(watcher.released(), Some(2_999));
}
