//! What the client needs from each store's queue to keep a stuck entry from blocking a free name.

#![cfg(all(feature = "sqlite", feature = "postgres", feature = "redis", feature = "etcd", feature = "zk"))]

use std::time::Duration;

use leasehold::backend::{AcquireRequest, OwnerId};
use leasehold::{Contention, LeaseName, Watchdog};

use crate::support::servers::Servers;

#[tokio::test(flavor = "multi_thread")]
async fn only_the_first_waiter_of_a_free_name_reports_its_turn() -> Result<(), leasehold::Error> {
    let (servers, name) = (Servers::start(), LeaseName::new("n")?);
    let context = Watchdog::global()?.context();
    for url in servers.urls("turns") {
        let client = leasehold::client(&url).await?;
        let held = client.lock(&name).ttl(Duration::from_secs(4)).acquire().await?;
        let mut waiters = Vec::new();
        for _ in 0..2 {
            let request = AcquireRequest::new(name.clone(), OwnerId::random(), held.ttl(), context.now());
            waiters.push(client.backend().waiter(&request).await?);
        }
        held.complete().await?;
        let refusal = Contention::new(None, Some(Duration::from_millis(200)));
        let turns = async {
            while !waiters[0].is_first() {
                for waiter in &mut waiters {
                    waiter.wait(&refusal).await;
                }
                assert!(!waiters[1].is_first(), "{url}");
            }
        };
        tokio::time::timeout(Duration::from_secs(20), turns).await.expect(&url);
    }
    Ok(())
}
