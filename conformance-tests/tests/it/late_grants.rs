//! What the engine does with an acquire whose response is late or lost. No store is involved in these rules.

use std::sync::Arc;
use std::time::Duration;

use leasehold_conformance::{Fate, Faulty, Op};
use leasehold_core::testing::TestStore;
use leasehold_core::{LeaseClient, Settings};

const TTL: Duration = Duration::from_secs(10);

fn client() -> (LeaseClient, Faulty) {
    let store = TestStore::on_tokio_clock();
    let calls = Faulty::new(Arc::clone(store.client().backend()), store.watchdog().context());
    (LeaseClient::with_operation_timeout(Arc::new(calls.clone()), store.watchdog(), TTL), calls)
}

#[tokio::test(start_paused = true)]
async fn a_waiter_asks_again_if_too_little_of_its_grant_is_left() {
    let plain = Settings::new().ttl(TTL);
    for (settings, late, attempts) in [
        (plain.clone(), TTL * 9 / 10, 2),
        (plain.clone(), TTL * 7 / 10, 1),
        (plain.clone().outage_limit(TTL / 10), TTL * 9 / 10, 2),
        (plain.clone().stop_margin(TTL / 3), TTL * 7 / 10, 2),
        (plain.clone().needing(TTL / 2), TTL * 6 / 10, 2),
        (plain.clone().max_hold(TTL / 10), TTL / 11, 2),
        (plain.max_hold(TTL / 10), TTL / 100, 1),
    ] {
        let (client, calls) = client();
        calls.set_times(Op::Acquire, Fate::LateReply(late), 1);
        let _lease = client.lock("n").settings(settings.clone()).acquire().await.expect("a free name");
        assert_eq!(calls.count(Op::Acquire), attempts, "{late:?} late, with {settings:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiter_outlasts_six_slow_responses() {
    let (client, calls) = client();
    calls.set_times(Op::Acquire, Fate::LateReply(TTL * 9 / 10), 6);
    let lease = client.lock("n").ttl(TTL).acquire().await.expect("a free name");
    lease.ensure(TTL / 2).expect("the grant after the slow ones");
}

#[tokio::test(start_paused = true)]
async fn a_short_grant_is_better_than_none() {
    for (wait, attempts) in [(Duration::MAX, 7), (TTL / 2, 1), (Duration::ZERO, 1)] {
        let (client, calls) = client();
        calls.set(Op::Acquire, Fate::LateReply(TTL * 9 / 10));
        let _lease = client.lock("n").ttl(TTL).wait(wait).acquire().await.expect("a free name");
        assert_eq!(calls.count(Op::Acquire), attempts, "within {wait:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn rivals_on_a_slow_link_do_not_give_their_grants_back_for_ever() {
    let store = TestStore::on_tokio_clock();
    let waits = (0..4).map(|_| {
        let calls = Faulty::new(Arc::clone(store.client().backend()), store.watchdog().context());
        calls.set(Op::Acquire, Fate::LateReply(TTL / 11));
        let lock = LeaseClient::new(calls, store.watchdog()).lock("n").ttl(TTL).max_hold(TTL / 10);
        tokio::spawn(async move { lock.wait(TTL * 30).acquire().await.map(drop) })
    });
    for wait in waits.collect::<Vec<_>>() {
        let began = tokio::time::Instant::now();
        wait.await.expect("no panic").expect("a grant");
        assert!(began.elapsed() < TTL * 10, "{:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn an_exit_does_not_wait_for_an_unknown_grant_that_has_expired() {
    let (client, calls) = client();
    calls.set_times(Op::Acquire, Fate::BreakReply, 1);
    calls.then(Op::Acquire, Fate::Refuse);
    calls.set(Op::Release, Fate::Refuse);
    client.lock("n").ttl(TTL).wait(TTL * 2).acquire().await.expect_err("an outage");
    let began = tokio::time::Instant::now();
    client.flush(Duration::MAX).await;
    assert!(began.elapsed() < TTL / 4, "{:?}", began.elapsed());
}
