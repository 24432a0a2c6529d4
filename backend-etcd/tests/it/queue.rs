//! When queue entries are removed.

use leasehold_core::{Attempt, Convert, Grant, LeaseBackend, ReleaseRequest};
use leasehold_etcd::EtcdBackend;

use crate::support::*;

/// The waiter is not dropped, so nothing removes its entry in the background.
#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_that_has_left_no_longer_blocks_a_try() {
    let fixture = Fixture::new().await;
    let (backend, rival) = (&fixture.backend, fixture.rival().await);
    let held = grant(backend, "n", TTL).await;
    let mut waiter = rival.waiter(&request("n", TTL)).await.expect("queued");
    assert_eq!(backend.inspect(&held.name).await.expect("inspect").waiting, Some(1));
    waiter.leave().await;
    release(backend, &held).await;
    grant(backend, "n", TTL).await;
}

/// Queues behind the rival, and is granted the name.
async fn take_turn(backend: &EtcdBackend, rival: &EtcdBackend) -> Grant {
    let (held, wanted) = (grant(rival, "n", TTL).await, request("n", TTL));
    let _waiter = backend.waiter(&wanted).await.expect("queued");
    release(rival, &held).await;
    match attempt(backend, &wanted).await {
        Attempt::Granted(grant) => grant,
        Attempt::Held(seen) => panic!("refused: {seen:?}"),
    }
}

/// A grant whose queue entry is still there. On a busy machine, a hold may not count as brief.
async fn lingering_grant(backend: &EtcdBackend, rival: &EtcdBackend) -> Grant {
    for _ in 0..100 {
        let grant = take_turn(backend, rival).await;
        if rival.inspect(&grant.name).await.expect("inspect").waiting == Some(1) {
            return grant;
        }
        release(backend, &grant).await;
    }
    panic!("no grant has left its entry to the release");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_entry_of_a_brief_holder_ends_with_its_grant_or_soon() {
    let fixture = Fixture::new().await;
    let (backend, rival) = (&fixture.backend, &fixture.rival().await);
    let waiting = async || rival.inspect(&name("n")).await.expect("inspect").waiting;

    release(backend, &lingering_grant(backend, rival).await).await;
    assert_eq!(waiting().await, Some(0), "after a release");

    let held = lingering_grant(backend, rival).await;
    until("the entry is removed", SHORT, async || (waiting().await == Some(0)).then_some(())).await;
    assert_eq!(refusal(rival, "n", TTL).await.holder.map(|holder| holder.token), Some(held.token));
    release(backend, &held).await;

    let (held, mut reader) = (lingering_grant(backend, rival).await, request("n", TTL));
    reader.is_joint = true;
    let converted = backend.convert(&held.claim(), &reader).await.expect("convert").expect("held");
    assert_eq!(waiting().await, Some(0), "after a downgrade");
    release(backend, &converted).await;

    let held = lingering_grant(backend, rival).await;
    let mut keeping = ReleaseRequest::new(held.claim(), now());
    keeping.keep_for = TTL;
    backend.release(&keeping).await.expect("release");
    assert_eq!(waiting().await, Some(0), "after a release that keeps the name");
}

/// etcd's range reads slow down with every distinct key that was deleted.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_reuses_the_keys_of_its_entries() {
    let fixture = Fixture::new().await;
    grant(&fixture.rival().await, "n", TTL).await;
    let mut keys = std::collections::HashSet::new();
    for _ in 0..3 {
        let mut first = fixture.backend.waiter(&request("n", TTL)).await.expect("queued");
        let mut second = fixture.backend.waiter(&request("n", TTL)).await.expect("queued");
        keys.extend(fixture.keys().into_iter().filter(|key| key.contains("/wait/")));
        first.leave().await;
        second.leave().await;
    }
    assert_eq!(keys.len(), 2, "{keys:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_that_is_cancelled_while_it_joins_leaves_no_entry() {
    let fixture = Fixture::new().await;
    grant(&fixture.rival().await, "n", TTL).await;
    let has_entry = || fixture.keys().iter().any(|key| key.contains("/wait/"));
    let wanted = request("n", TTL);
    let mut joining = fixture.backend.waiter(&wanted);
    // The last poll sends the write, and nobody reads its response.
    while !has_entry() && futures_util::future::poll_immediate(&mut joining).await.is_none() {
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    drop(joining);
    until("the entry is removed", SHORT, async || (!has_entry()).then_some(())).await;
}
