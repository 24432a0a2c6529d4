//! Goal: after an end that was not clean the name stays taken for the lock delay, and after a clean one it is free
//! at once.
//!
//! Method: virtual time, and what the store says of the name right after each kind of end.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use leasehold_core::{
    AcquireError, Declared, Effect, ErrorKind, Expiry, Lease, LeaseBackend, LeaseClient, LeaseState,
    ManualClock, MemoryBackend, Profile, Released, RunError, Settings, Watchdog,
};

use crate::support::{PATIENCE, granted, name};

const S: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(10);
const DELAY: Duration = Duration::from_secs(5);

struct World {
    clock: ManualClock,
    _watchdog: Watchdog,
    store: MemoryBackend,
    client: LeaseClient,
}

fn world(profile: Profile) -> World {
    let clock = ManualClock::new();
    let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
    let store = MemoryBackend::declaring(profile, watchdog.context());
    // Shut down, the client closes its own handle alone.
    let client = LeaseClient::new(store.shared_with(watchdog.context()), &watchdog);
    World { clock, _watchdog: watchdog, store, client }
}

impl World {
    async fn lease(&self) -> Lease {
        // Fixed, so that the store's countdown stands where the grant has put it.
        let settings = Settings::new().ttl(TTL).lock_delay(DELAY).fixed();
        granted(self.client.try_acquire(&name("n"), &settings).await.expect("answer"))
    }

    async fn free_in(&self) -> Option<Duration> {
        self.store.inspect(&name("n")).await.expect("answer").free_in
    }

    /// Waits for what the I/O thread does in the background.
    async fn becomes_free_in(&self, expected: Option<Duration>) {
        let began = Instant::now();
        loop {
            let free_in = self.free_in().await;
            if free_in == expected {
                return;
            }
            assert!(began.elapsed() < PATIENCE, "free in {free_in:?} instead of {expected:?}");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

fn panic_with(lease: Lease) {
    let panicked = catch_unwind(AssertUnwindSafe(move || {
        let _held = lease;
        std::panic::resume_unwind(Box::new("the work failed"));
    }));
    assert!(panicked.is_err());
}

#[tokio::test]
async fn only_the_end_of_a_valid_lease_by_its_holder_frees_the_name_at_once() {
    let world = world(MemoryBackend::PROFILE);
    let lease = world.lease().await;
    assert_eq!(world.free_in().await, Some(TTL + DELAY));
    assert_eq!(lease.remaining(), TTL, "the holder's own deadline keeps the ttl");
    assert!(matches!(lease.release_grant().await, Ok(Released::Released)));
    assert_eq!(world.free_in().await, None);

    drop(world.lease().await);
    world.becomes_free_in(None).await;

    // Released after its end, it changes nothing any more.
    let lease = world.lease().await;
    world.clock.advance(TTL + S);
    assert!(lease.check().is_err());
    lease.release_grant().await.expect("answer");
    assert_eq!(world.free_in().await, Some(DELAY - S));
}

#[tokio::test]
async fn a_guard_dropped_after_the_loss_leaves_the_name_taken() {
    let world = world(MemoryBackend::PROFILE);
    let lease = world.lease().await;
    world.clock.advance(TTL + S);
    drop(lease);
    assert_eq!(world.client.shutdown(PATIENCE).await, 0, "the clean-up is done");
    assert_eq!(world.free_in().await, Some(DELAY - S));
}

#[tokio::test]
async fn a_panic_leaves_the_name_taken_for_the_delay() {
    let keeping = world(MemoryBackend::PROFILE);
    let lease = keeping.lease().await;
    keeping.clock.advance(S * 2);
    panic_with(lease);
    keeping.becomes_free_in(Some(DELAY)).await;

    // Where nothing can be kept the record runs out by itself.
    let plain = world(MemoryBackend::PROFILE.with_keep_for(Declared::No));
    panic_with(plain.lease().await);
    assert_eq!(plain.client.shutdown(PATIENCE).await, 0);
    assert_eq!(plain.free_in().await, Some(TTL + DELAY));
}

/// Stopped by the margin, the work may still have something on its way, though its lease is valid.
#[tokio::test]
async fn work_that_is_stopped_before_the_end_leaves_the_name_taken() {
    let world = world(MemoryBackend::PROFILE);
    let settings = Settings::new().ttl(TTL).lock_delay(DELAY).stop_margin(S * 2).fixed();
    for is_stopped in [false, true] {
        let lease = granted(world.client.try_acquire(&name("n"), &settings).await.expect("answer"));
        if is_stopped {
            world.clock.advance(TTL - S);
            let stopped = lease.run(std::future::pending::<()>()).await;
            let Err(RunError::Stopped(over)) = &stopped else { panic!("{stopped:?}") };
            assert_eq!(over.state, LeaseState::AtRisk { remaining: S });
        } else {
            lease.run(async {}).await.expect("done in time");
        }
        lease.check().expect("valid all the same");
        assert!(matches!(lease.release_grant().await, Ok(Released::Released)));
        assert_eq!(world.free_in().await, is_stopped.then_some(DELAY));
    }
}

#[tokio::test]
async fn a_store_that_cannot_keep_the_delay_refuses_it() {
    let mut profile = MemoryBackend::PROFILE;
    profile.expiry = Expiry::Session;
    let sessions = world(profile);
    let ask = |world: &World, delay| {
        let client = world.client.clone();
        async move { client.try_acquire(&name("n"), &Settings::new().lock_delay(delay)).await.err() }
    };
    let Some(AcquireError::Backend(error)) = ask(&sessions, DELAY).await else { panic!("not refused") };
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Unsupported, Effect::None));
    assert!(ask(&sessions, Duration::ZERO).await.is_none());

    let short = world(MemoryBackend::PROFILE.with_ttl_range(S, TTL * 3, S));
    let Some(AcquireError::Backend(error)) = ask(&short, S).await else {
        panic!("longer than the store keeps")
    };
    assert_eq!(error.kind(), ErrorKind::ConfigInvalid);
    assert!(matches!(ask(&short, Duration::MAX).await, Some(AcquireError::Settings(_))));
}
