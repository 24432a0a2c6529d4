//! When queue entries are removed.

use std::time::Duration;

use leasehold_core::backend::ListWaiters as _;
use leasehold_core::{
    Attempt, Convert, ForceRelease, Grant, LeaseAdmin, LeaseBackend, ReleaseRequest, Released,
};
use leasehold_etcd::EtcdBackend;
use leasehold_testkit::proxy::{Action, Direction, When};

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
        assert_eq!(
            rival.waiters(&grant.name).await.expect("listed"),
            Some(Vec::new()),
            "a holder is no waiter"
        );
        if rival.inspect(&grant.name).await.expect("inspect").waiting == Some(1) {
            return grant;
        }
        release(backend, &grant).await;
    }
    panic!("no grant has left its entry to the release");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_entry_of_a_brief_holder_ends_with_its_grant_or_soon() {
    check_brief_holders(&Fixture::new().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_entry_of_a_brief_holder_also_ends_on_a_slow_link() {
    let fixture = Fixture::new().await;
    fixture.proxy.latency(Direction::ToServer, Duration::from_millis(100), Duration::ZERO);
    check_brief_holders(&fixture).await;
}

async fn check_brief_holders(fixture: &Fixture) {
    let (backend, rival) = (&fixture.backend, &fixture.rival().await);
    let waiting = async || rival.inspect(&name("n")).await.expect("inspect").waiting;

    release(backend, &lingering_grant(backend, rival).await).await;
    assert_eq!(waiting().await, Some(0), "after a release");

    let held = lingering_grant(backend, rival).await;
    until("the entry is removed", SHORT, async || (waiting().await == Some(0)).then_some(())).await;
    assert_eq!(refusal(rival, "n", TTL).await.holder.map(|holder| holder.token), Some(held.token));
    release(backend, &held).await;

    let (held, mut reader) = (lingering_grant(backend, rival).await, request("n", TTL));
    reader.mode = leasehold_core::Mode::Shared;
    let converted = backend.convert(&held.claim(), &reader).await.expect("convert").expect("held");
    assert_eq!(waiting().await, Some(0), "after a downgrade");
    release(backend, &converted).await;

    let held = lingering_grant(backend, rival).await;
    let force = ForceRelease::new(name("n"), held.token, "ops", "stuck", Duration::ZERO, now());
    rival.force_release(&force).await.expect("forced");
    until("the entry is removed", SHORT, async || (waiting().await == Some(0)).then_some(())).await;
    let next = grant(rival, "n", TTL).await;
    assert!(matches!(release(backend, &held).await, Released::NotHeld { .. }), "after a forced release");
    assert!(matches!(release(rival, &next).await, Released::Released));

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
        keys.extend(entries(&fixture));
        first.leave().await;
        second.leave().await;
    }
    assert_eq!(keys.len(), 2, "{keys:?}");
}

fn entries(fixture: &Fixture) -> Vec<String> {
    fixture.keys().into_iter().filter(|key| key.contains("/wait/")).collect()
}

/// The client never learns the revision of the cancelled entry, and its next waiter reuses the key.
#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_join_is_removed_and_a_late_copy_of_the_removal_spares_the_next_waiter() {
    let fixture = Fixture::new().await;
    grant(&fixture.rival().await, "n", TTL).await;
    let reply = fixture.proxy.once(When::reply_to_request().containing("place 1\n"), Action::Hold);
    let cancelled = request("n", TTL);
    let mut joining = fixture.backend.waiter(&cancelled);
    tokio::select! {
        biased;
        () = reply.hit() => {}
        _ = &mut joining => panic!("joined without a reply"),
    }
    let [key] = &entries(&fixture)[..] else { panic!("one entry") };
    let removal = fixture.proxy.once(When::request().containing(key), Action::HoldLast);
    reply.release();
    drop(joining);
    until("the resent removal is applied", TTL, async || entries(&fixture).is_empty().then_some(())).await;
    assert_eq!(removal.hits(), 1);

    // The key is in use until the client has read the reply to its removal.
    let _next = until("the key is reused", TTL, async || {
        let mut next = fixture.backend.waiter(&request("n", TTL)).await.expect("queued");
        if fixture.has(key) {
            return Some(next);
        }
        next.leave().await;
        None
    })
    .await;
    let applied = || {
        let status = fixture.server.must(["endpoint", "status", "--write-out=fields"]);
        status.lines().find(|line| line.contains("RaftAppliedIndex")).expect("an index").to_owned()
    };
    let before = applied();
    removal.release();
    until("the late copy is applied", TTL, async || (applied() != before).then_some(())).await;
    assert!(fixture.has(key), "the next waiter has lost its entry");
}
