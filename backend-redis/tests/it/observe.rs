//! What semaphores and shared locks need: watchers, conversions, and the removal of their bookkeeping.

use std::time::Duration;

use leasehold_core::{
    Convert as _, ErrorKind, Fenced, FencedStore as _, LeaseAdmin as _, LeaseName, Observe as _, RenewAnswer,
};
use tokio::time::timeout;

use crate::support::*;

const SOON: Duration = Duration::from_secs(10);

/// How often the server has run a command.
fn calls(fixture: &Fixture, command: &str) -> u64 {
    let stats = fixture.server.must(["INFO", "commandstats"]).text().expect("a text");
    let calls =
        stats.split_once(&format!("cmdstat_{command}:calls=")).and_then(|(_, rest)| rest.split_once(','));
    calls.map_or(0, |(calls, _)| calls.parse().expect("a number"))
}

#[tokio::test(flavor = "multi_thread")]
async fn watching_a_thousand_names_takes_three_requests() {
    let fixture = Fixture::new().await;
    let names: Vec<LeaseName> =
        (0..1_000).map(|index| name(&format!("jobs/export#permit-{index}"))).collect();
    let rival = fixture.rival().await;
    let held = grant(&rival, names[999].as_str(), TTL).await;
    // Loads the script.
    rival.inspect_many(&names[..1]).await.expect("inspected");
    fixture.server.must(["CONFIG", "RESETSTAT"]);
    let mut watcher = fixture.backend.watch(&names).await.expect("watching");
    assert_eq!(
        watcher.inspect().await.expect("inspected")[999].holder().map(|it| it.token),
        Some(held.token)
    );
    assert_eq!([calls(&fixture, "subscribe"), calls(&fixture, "evalsha")], [1, 1]);
    release(&rival, &held).await;
    timeout(SOON, watcher.changed()).await.expect("signalled");
    drop(watcher);
    until("no channel is subscribed", SOON, async || {
        fixture.server.must(["PUBSUB", "CHANNELS"]).items().is_empty().then_some(())
    })
    .await;
    assert_eq!(calls(&fixture, "unsubscribe"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_watch_leaves_the_connection_of_renewals_open() {
    let fixture = Fixture::new().await;
    let backend = &fixture.backend;
    let held = grant(backend, "a", TTL).await;
    let connects = backend.counters().connects;
    fixture.server.must(["ACL", "SETUSER", "default", "-subscribe"]);
    let error = backend.watch(&[name("a"), name("b")]).await.expect_err("refused");
    assert_eq!(error.kind(), ErrorKind::PermissionDenied);
    assert!(matches!(renew(backend, &held).await, RenewAnswer::Renewed { .. }));
    assert_eq!(backend.counters().connects, connects);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_conversion_notifies_and_keeps_the_mark_and_the_token() {
    let fixture = Fixture::new().await;
    let backend = &fixture.backend;
    let writer = grant(backend, "n", TTL).await;
    // Moves the token from the floor into the record.
    backend.raise_floor(Some(&name("n")), token(writer.token.get() + 9)).await.expect("raised");
    let mut watcher = backend.watch(&[name("n")]).await.expect("watching");
    watcher.inspect().await.expect("inspected");
    let before = fixture.value(&key("n", 'l')).expect("a record");
    let mut to = request("n", TTL);
    to.mode = leasehold_core::Mode::Shared;
    let reader = backend.convert(&writer.claim(), &to).await.expect("converted").expect("held");
    let after = fixture.value(&key("n", 'l')).expect("a record");
    assert_eq!((reader.token, &after[34..35], &after[35..55]), (writer.token, "+", &before[35..55]));
    timeout(SOON, watcher.changed()).await.expect("signalled by the conversion");
    release(backend, &reader).await;
    timeout(SOON, watcher.changed()).await.expect("signalled by the release");
}

#[tokio::test(flavor = "multi_thread")]
async fn forgetting_a_name_leaves_no_key() {
    let fixture = Fixture::new().await;
    let (backend, n) = (&fixture.backend, name("n"));
    assert_eq!(backend.put(&n, "k", b"v", token(5)).await.expect("put"), Fenced::Accepted);
    assert!(backend.forget_fenced(&n, token(5)).await.expect("answered"));
    assert_eq!(fixture.keys(), [""; 0]);
}
