//! The client's work is linear in the leases that it holds.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use leasehold_core::{LeaseClient, Settings, Wait, Watchdog};
use leasehold_etcd::EtcdBackend;
use leasehold_testkit::etcd::EtcdServer;

use crate::scenarios::SOON;
use crate::support::*;

const HELD: Duration = Duration::from_secs(12);

/// Grants that were looked up for each renewal, over three periods.
async fn work_per_renewal(server: &EtcdServer, count: usize) -> f64 {
    let watchdog = Watchdog::start().expect("a watchdog");
    let backend = EtcdBackend::connect(config(server.addr()), watchdog.context()).await.expect("connect");
    let (client, settings) = (LeaseClient::new(backend.clone(), &watchdog), Settings::new().ttl(HELD));
    let acquire =
        async |n| client.acquire(&name(&format!("{count}/{n}")), &settings, Wait::AtMost(SOON)).await;
    let held: Vec<_> =
        stream::iter(0..count).map(acquire).buffered(32).map(|lease| lease.expect("granted")).collect().await;
    let (work, sent) = (backend.work(), watchdog.stats().renewals_sent);
    for _ in 0..3 {
        all_renewed(&held, HELD).await;
    }
    (backend.work() - work) as f64 / (watchdog.stats().renewals_sent - sent) as f64
}

#[tokio::test(flavor = "multi_thread")]
async fn the_work_of_a_renewal_does_not_grow_with_the_leases_held() {
    let server = EtcdServer::plain().expect("a server");
    for count in [256, 2_048] {
        let work = work_per_renewal(&server, count).await;
        println!("{count} leases: {work:.2} lookups per renewal");
        // Two for the renewal, and one for the janitor.
        assert!((2.3..4.0).contains(&work), "{work} lookups per renewal among {count} leases");
    }
}
