//! The attempts that a wait costs.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::testing::TestStore;
use leasehold_core::{LeaseClient, ManualClock, Settings, Wait, Watchdog};

use crate::moody::Moody;
use crate::support::{granted, name, without_permits};

#[tokio::test]
async fn a_client_that_has_just_waited_queues_before_its_first_attempt() {
    let store = TestStore::new().expect("threads");
    let (client, rival) = (store.client(), store.rival().expect("threads"));
    let (name, settings) = (name("n"), Settings::new());
    let refusals_in = async |hold_ms| {
        let held = granted(rival.try_acquire(&name, &settings).await.expect("answer"));
        let mut count = 0;
        let waiting = client.acquire_observed(&name, &settings, Wait::Forever, |_| count += 1);
        let releasing = async {
            store.pass(Duration::from_millis(hold_ms)).await;
            held.release().await.expect("released");
        };
        let (lease, ()) = tokio::join!(waiting, releasing);
        lease.expect("granted").release().await.expect("released");
        count
    };
    let refusals = async || refusals_in(10).await;
    assert_eq!([refusals().await, refusals().await, refusals().await], [2, 0, 0]);
    assert_eq!(refusals_in(700).await, 1, "a longer wait reports the holder");

    let lease = client.acquire(&name, &settings, Wait::Forever).await.expect("free");
    assert_eq!(client.inspect(&name).await.expect("answer").waiting, Some(0), "a wrong guess left an entry");
    lease.release().await.expect("released");
    assert_eq!(refusals().await, 2, "the wrong guess was repeated");

    store.pass(Duration::from_secs(2)).await;
    assert_eq!(refusals().await, 2, "the last wait is too old");
}

#[tokio::test]
async fn an_owner_whose_subscription_was_cut_off_is_not_used_again() {
    let clock = ManualClock::new();
    let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
    let store = Moody::new(&watchdog);
    let [client, rival] = [(); 2].map(|()| LeaseClient::with_backend(Arc::<Moody>::clone(&store), &watchdog));
    let (name, settings, second) = (name("n"), Settings::new(), Duration::from_secs(1));
    let mut held = Some(granted(rival.try_acquire(&name, &settings).await.expect("answer")));
    let waited = client.acquire_observed(&name, &settings, Wait::Forever, |_| drop(held.take())).await;
    waited.expect("granted").release().await.expect("released");

    let (subscribing, owners) = std::sync::mpsc::channel();
    let acquiring = subscribing.clone();
    *store.acquire.lock().expect("hook") = Some(Box::new(move |owner| acquiring.send(owner).expect("open")));
    *store.waiter.lock().expect("hook") = Some(Box::new(move |owner| {
        subscribing.send(owner).expect("open");
        clock.advance(second);
    }));
    let _lease = client.acquire(&name, &settings, Wait::AtMost(second)).await.expect("free");
    let owners: Vec<_> = owners.try_iter().collect();
    assert!(matches!(owners[..], [subscribed, granted] if subscribed != granted), "{owners:?}");
}

/// Each request takes the time given for it, in seconds. One that takes 5 s or more times out.
#[tokio::test]
async fn an_outage_is_counted_from_its_first_failed_request_unless_that_spans_a_pause() {
    for (read, attempt, is_retried) in [(0, 5, false), (3, 5, false), (0, 9, true), (3, 9, true)] {
        let clock = ManualClock::new();
        let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
        let store = Moody::over(without_permits(&watchdog));
        let client = LeaseClient::with_backend(Arc::<Moody>::clone(&store), &watchdog);
        let takes = |seconds| {
            let (clock, once) = (clock.clone(), std::sync::Once::new());
            move || once.call_once(|| clock.advance(Duration::from_secs(seconds)))
        };
        let (reading, attempting) = (takes(read), takes(attempt));
        *store.inspect.lock().expect("hook") = Some(Box::new(move |()| reading()));
        *store.acquire.lock().expect("hook") = Some(Box::new(move |_| attempting()));
        // A new semaphore reads its gate before its first attempt.
        let lock = client.lock("n").limit(1).settings(Settings::new().outage_limit(Duration::from_secs(4)));
        let ended = futures_util::future::poll_immediate(lock.acquire()).await;
        assert_eq!(ended.is_none(), is_retried, "{read} s and {attempt} s: {ended:?}");
    }
}
