//! Goal: a ttl that the store is too slow for, or that the lease's own settings do not fit, is refused with both numbers
//! before anything changes.
//!
//! Method: virtual time passes while the store answers.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{
    AcquireError, Effect, ErrorKind, LeaseClient, LeaseName, ManualClock, RenewError, Settings, TryAcquire,
    Watchdog,
};

use crate::moody::Moody;
use crate::support::without_permits;

const MS: fn(u64) -> Duration = Duration::from_millis;

/// A client whose store takes so long for its looks, one after the other; the last one stays.
fn client(answers: &'static [u64]) -> LeaseClient {
    let clock = ManualClock::new();
    let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
    let store = Moody::new(&watchdog);
    let looks = std::sync::atomic::AtomicUsize::new(0);
    *store.inspect.lock().expect("hook") = Some(Box::new(move |()| {
        let look = looks.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        clock.advance(MS(answers[look.min(answers.len() - 1)]));
    }));
    LeaseClient::with_backend(store, &watchdog)
}

#[tokio::test]
async fn a_ttl_that_leaves_no_time_to_repeat_a_renewal_is_refused() {
    let client = client(&[300]);
    let name: LeaseName = "n".parse().expect("legal");
    let short = Settings::new().ttl(MS(1_000));
    // Unknown before: the store's own bounds count alone.
    client.refuse_ttl(MS(1_000)).expect("legal");
    assert_eq!(client.handshake().await.expect("an answer"), MS(300));
    let error = match client.try_acquire(&name, &short).await {
        Err(AcquireError::Backend(error)) => error,
        other => panic!("{other:?}"),
    };
    assert_eq!((error.kind(), error.effect()), (ErrorKind::ConfigInvalid, Effect::None));
    for number in ["1s", "300ms", "1.2s"] {
        assert!(error.to_string().contains(number), "{number}: {error}");
    }
    let TryAcquire::Granted(lease) =
        client.try_acquire(&name, &Settings::new().ttl(MS(1_200))).await.expect("granted")
    else {
        panic!("held by nobody")
    };
    assert!(lease.plan().round_trip >= MS(300), "planned by what is known: {:?}", lease.plan());
    let shorter = lease.set_ttl(MS(1_000)).await;
    assert!(
        matches!(&shorter, Err(RenewError::Backend(e)) if e.kind() == ErrorKind::ConfigInvalid),
        "{shorter:?}"
    );
    assert_eq!(lease.ttl(), MS(1_200));
    // Nobody renews it.
    let fixed = client.try_acquire(&"fixed".parse().expect("legal"), &short.fixed()).await;
    assert!(matches!(fixed, Ok(TryAcquire::Granted(_))), "{fixed:?}");
}

#[tokio::test]
async fn an_emulated_permit_gets_time_for_its_many_round_trips() {
    let clock = ManualClock::new();
    let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
    let (store, same_clock) = (Moody::over(without_permits(&watchdog)), clock.clone());
    *store.inspect.lock().expect("hook") = Some(Box::new(move |()| clock.advance(MS(300))));
    // Each call is within the operation timeout, but the acquires of two permits are not.
    *store.acquire.lock().expect("hook") = Some(Box::new(move |_| same_clock.advance(MS(3_000))));
    let client = LeaseClient::with_backend(store, &watchdog);
    client.handshake().await.expect("an answer");
    let permits = client.lock("n").limit(2).permits(2).try_acquire().await.expect("granted");
    assert!((MS(300)..MS(1_000)).contains(&permits.plan().round_trip), "{:?}", permits.plan());
}

#[tokio::test]
async fn a_ttl_so_short_that_healthy_work_would_be_stopped_is_refused() {
    let client = client(&[5]);
    let settings = Settings::new().ttl(MS(30_000)).stop_margin(MS(10_000));
    let answer = client.try_acquire(&"n".parse().expect("legal"), &settings).await;
    let TryAcquire::Granted(lease) = answer.expect("granted") else { panic!("held by nobody") };
    let error = lease.set_ttl(MS(20_000)).await.expect_err("renewed when half of it is left");
    assert!(matches!(error, RenewError::Settings(_)), "{error}");
    for number in ["10s", "20s"] {
        assert!(error.to_string().contains(number), "{number}: {error}");
    }
    assert_eq!(lease.ttl(), MS(30_000));
    lease.set_ttl(MS(21_000)).await.expect("it fits");
    assert_eq!(lease.run(async { 42 }).await.expect("held"), 42);
}

#[tokio::test]
async fn one_slow_answer_refuses_nothing() {
    let client = client(&[2_000, 5]);
    assert_eq!(client.handshake().await.expect("an answer"), MS(5));
    client.refuse_ttl(MS(1_000)).expect("legal");
}

#[tokio::test]
async fn an_earlier_read_replaces_the_handshake_only_if_it_was_fast_for_the_ttl() {
    let ttl = MS(30_000);
    for (earlier, measured) in [(Some(MS(100)), MS(100)), (Some(MS(9_000)), MS(300)), (None, MS(300))] {
        let client = client(&[300]);
        assert_eq!(client.handshake_for(ttl, earlier).await.expect("an answer"), measured);
        assert!(client.refuse_ttl(measured * 3).is_err() && client.refuse_ttl(ttl).is_ok(), "{earlier:?}");
    }
}
