//! A client that meets its own locks, on real stores.

#![cfg(all(feature = "sqlite", feature = "postgres", feature = "redis", feature = "etcd", feature = "zk"))]

use std::time::Duration;

use leasehold::backend::Expiry;
use leasehold::{CancellationToken, Error, LeaseClient, Lock};

use crate::support::servers::Servers;

const PATIENCE: Duration = Duration::from_secs(20);

/// Pairs of a lock of `first` and one of `second` that it excludes.
fn conflicts(name: &str, first: &LeaseClient, second: &LeaseClient) -> [(Lock, Lock); 3] {
    let lock = |client: &LeaseClient, kind| client.lock(format!("{name}/{kind}")).wait(PATIENCE);
    [
        (lock(first, "lock"), lock(second, "lock")),
        (lock(first, "reader").shared(), lock(second, "reader")),
        (lock(first, "permits").limit(2).permits(2), lock(second, "permits").limit(2)),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn dropped_nested_and_cancelled_locks_behave_alike_on_every_store() -> Result<(), Error> {
    let servers = Servers::start();
    for url in servers.urls("own") {
        let (client, other) = (leasehold::client(&url).await?, leasehold::client(&url).await?);
        for (first, second) in conflicts("dropped", &client, &client) {
            for lock in [&first, &second].repeat(5) {
                drop(lock.try_acquire().await.expect(&url));
            }
        }
        for (outer, inner) in conflicts("nested", &client, &other) {
            let error = outer.run(async |_| inner.acquire().await).await?.expect_err(&url);
            assert!(error.to_string().contains("not reentrant"), "{url}: {error}");
        }
        let (leader, stop) = (client.election("leader").campaign().await?, CancellationToken::new());
        let (standby, waiting) =
            (other.election("leader"), async || client.inspect(leader.name()).await.expect(&url).waiting);
        let stopping = tokio::time::timeout(PATIENCE, async {
            let _stops = stop.clone().drop_guard();
            while waiting().await != Some(1) {
                tokio::task::yield_now().await;
            }
        });
        let (led, queued) = tokio::join!(standby.run_until(&stop, async |_| ()), stopping);
        assert!(led?.is_none() && queued.is_ok(), "{url}");
        other.shutdown(PATIENCE).await;
        assert_eq!(waiting().await.unwrap_or(0), 0, "{url}: a stopped standby would delay the next one");
        if client.profile().expiry != Expiry::Ttl {
            continue;
        }
        for (first, second) in conflicts("cancelled", &client, &client) {
            let (first, started) = (first.lock_delay(PATIENCE), CancellationToken::new());
            let work = first.run(async |_| {
                started.cancel();
                std::future::pending::<()>().await;
            });
            assert!(started.run_until_cancelled(work).await.is_none(), "{url}");
            assert!(second.try_acquire().await.expect_err(&url).is_held(), "{url}");
        }
    }
    Ok(())
}
