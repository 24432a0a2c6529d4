//! The events that operators see when a connection breaks.

use leasehold_core::LeaseBackend;
use leasehold_testkit::events::Told;

use crate::support::*;

/// Calls, renewals and the listener have connections of their own, and each reports its reconnect.
#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_connection_reports_its_reconnect() {
    leasehold_testkit::own_process!();
    let told = Told::by("leasehold::backend");
    let count = |what: &str| {
        let words = ["reconnected", "postgres", what];
        told.all().iter().filter(|event| words.iter().all(|word| event.contains(word))).count()
    };
    let Fixture { backend, proxy, .. } = &Fixture::patient(leasehold_postgres::Mode::Rows).await;
    let held = grant(backend, "n", TTL).await;
    let _waiter = backend.waiter(&request("n", TTL)).await.expect("listening");
    assert_eq!(told.all(), [""; 0], "a first connection is no reconnect");

    assert!(proxy.cut() >= 3);
    until("a call is answered", SOON, async || backend.inspect(&held.name).await.ok()).await;
    until("an event for calls", SOON, async || (count("a connection") == 1).then_some(())).await;
    until("a renewal is answered", SOON, async || try_renew(backend, &held).await.ok()).await;
    until("an event for renewals", SOON, async || (count("a connection") == 2).then_some(())).await;
    until("an event for the listener", SOON, async || (count("listens") == 1).then_some(())).await;
}
