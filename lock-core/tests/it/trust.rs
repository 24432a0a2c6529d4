//! Goal: what a holder believes is never more than what its store keeps (I3), whatever several tasks ask
//! for at once and whatever a backend says; and what a client leaves behind is bounded (I10).
//!
//! Method: futures that the test polls by hand, on a clock that it moves, over a backend that it answers
//! for: every order of events is exact.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use leasehold_core::{
    AcquireError, Clock, Effect, ErrorKind, Lease, LeaseClient, ManualClock, MemoryBackend, RenewAnswer,
    Settings, Watchdog,
};
use tokio::sync::mpsc::UnboundedReceiver;

use crate::support::{self, Asked, Held, PATIENCE, granted, name, runtime};

const fn s(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

struct World {
    clock: ManualClock,
    // Kept alive: it owns the threads.
    _watchdog: Watchdog,
    backend: Arc<Held>,
    client: LeaseClient,
    asked: UnboundedReceiver<Asked>,
}

impl World {
    fn new() -> Self {
        let clock = ManualClock::new();
        let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
        let (backend, asked) = Held::new(&watchdog);
        let client = LeaseClient::with_backend(Arc::clone(&backend) as _, &watchdog);
        World { clock, _watchdog: watchdog, backend, client, asked }
    }

    fn hold(&self, settings: &Settings) -> Lease {
        granted(runtime().block_on(self.client.try_acquire(&name("n"), settings)).expect("an answer"))
    }

    /// The call that was just made.
    fn call(&mut self) -> Asked {
        self.asked.try_recv().expect("a renewal was sent")
    }

    fn left_in_store(&self) -> Duration {
        let seen = runtime().block_on(self.client.inspect(&name("n"))).expect("an answer");
        seen.free_in.expect("taken")
    }
}

fn poll<T>(future: &mut Pin<Box<impl Future<Output = T> + ?Sized>>) -> Poll<T> {
    future.as_mut().poll(&mut Context::from_waker(Waker::noop()))
}

/// Applied by the store, and answered.
fn answer(asked: Asked) {
    let answers = runtime().block_on(asked.applied());
    asked.answer(answers);
}

#[test]
fn two_changes_of_the_ttl_at_once_leave_nobody_believing_longer_than_the_store() {
    let mut world = World::new();
    let lease = world.hold(&Settings::new().ttl(s(30)).fixed());
    // Longer and shorter, at the same time; the store takes them in this order.
    let mut longer = Box::pin(lease.set_ttl(s(60)));
    assert!(poll(&mut longer).is_pending());
    let first = world.call();
    let applied = runtime().block_on(first.applied());
    let mut shorter = Box::pin(lease.set_ttl(s(10)));
    let mut is_done = false;
    assert!(poll(&mut shorter).is_pending());
    if let Ok(second) = world.asked.try_recv() {
        answer(second);
        is_done = poll(&mut shorter).is_ready();
    }
    first.answer(applied);
    assert!(matches!(poll(&mut longer), Poll::Ready(Ok(()))));
    if !is_done {
        assert!(poll(&mut shorter).is_pending());
        answer(world.call());
        assert!(matches!(poll(&mut shorter), Poll::Ready(Ok(()))));
    }
    drop((longer, shorter));
    assert_eq!(lease.ttl(), s(10), "the last change is in force");
    assert!(world.left_in_store() <= s(10));

    // A renewal with the short ttl is given up and may still arrive.
    let mut given_up = Box::pin(lease.renew());
    assert!(poll(&mut given_up).is_pending());
    let on_its_way = world.call();
    drop(given_up);
    // A longer one is asked for, and meanwhile a renewal asks for it too.
    let mut longer = Box::pin(lease.set_ttl(s(60)));
    assert!(poll(&mut longer).is_pending());
    let mut renewed = Box::pin(lease.renew());
    assert!(poll(&mut renewed).is_pending());
    let asked = world.call();
    assert_eq!(asked.renewals[0].store_ttl, s(60), "the danger was there");
    answer(asked);
    assert!(matches!(poll(&mut renewed), Poll::Ready(Ok(()))));
    runtime().block_on(on_its_way.applied());
    let left = world.left_in_store();
    assert!(left <= s(10), "the danger was there: {left:?}");
    assert!(lease.remaining() <= left, "believes {:?}, and the store keeps {left:?}", lease.remaining());
}

#[test]
fn a_change_of_the_ttl_that_is_dropped_lets_the_next_one_go_on() {
    let mut world = World::new();
    let lease = world.hold(&Settings::new().ttl(s(30)).fixed());
    let mut longer = Box::pin(lease.set_ttl(s(60)));
    assert!(poll(&mut longer).is_pending());
    let first = world.call();
    let mut shorter = Box::pin(lease.set_ttl(s(10)));
    assert!(poll(&mut shorter).is_pending());
    drop(longer);
    assert!(poll(&mut shorter).is_pending());
    answer(world.call());
    assert!(matches!(poll(&mut shorter), Poll::Ready(Ok(()))));
    assert!(lease.remaining() <= s(10) && lease.ttl() == s(10));
    answer(first); // late: the store keeps it longer than anybody believes
    assert!(lease.remaining() <= s(10));
}

#[test]
fn an_anchor_that_lies_in_the_future_is_not_believed() {
    let mut world = World::new();
    *world.backend.anchor_late.lock().expect("hook") = s(3_600);
    let lease = world.hold(&Settings::new().ttl(s(30)));
    assert!(lease.remaining() <= s(30), "believes {:?} of a ttl of 30 s", lease.remaining());
    let mut renewed = Box::pin(lease.renew());
    assert!(poll(&mut renewed).is_pending());
    let late = world.clock.now() + s(3_600);
    world.call().answer_all(|| {
        // As a backend that mistakes the moment of expiry for the anchor.
        Ok(RenewAnswer::Renewed { anchor: late, ttl: s(30), revoke: None })
    });
    assert!(matches!(poll(&mut renewed), Poll::Ready(Ok(()))));
    assert!(lease.remaining() <= s(30), "believes {:?} of a ttl of 30 s", lease.remaining());
    // It is renewed in time too: the next renewal is planned from the anchor that is believed.
    world.clock.advance(s(10));
    let asked = runtime().block_on(async { tokio::time::timeout(PATIENCE, world.asked.recv()).await });
    assert!(asked.expect("renewed in time").is_some());
}

#[test]
fn clean_ups_are_bounded_while_a_store_is_silent_and_it_is_used_again_after() {
    /// As in the code: more than the leases that one process holds in any measurement here.
    const CLEANUPS_MAX: usize = 16_384;
    let clock = ManualClock::new();
    let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
    let silent = support::Silent::new(MemoryBackend::new(watchdog.context()));
    let client = LeaseClient::with_backend(Arc::clone(&silent) as _, &watchdog);
    let settings = Settings::new();
    let mut abandoned = 0;
    let refused = loop {
        let (name, client) = (name(&format!("n{abandoned}")), client.clone());
        let mut attempt = Box::pin(client.try_acquire(&name, &settings));
        match poll(&mut attempt) {
            Poll::Pending => abandoned += 1, // dropped: the clean-up goes on
            Poll::Ready(answer) => break answer,
        }
        assert!(abandoned <= 2 * CLEANUPS_MAX, "nothing bounds them");
    };
    println!("{abandoned} attempts were abandoned before the first was refused");
    assert!((CLEANUPS_MAX / 2..=CLEANUPS_MAX).contains(&abandoned), "{abandoned}");
    let Err(AcquireError::Backend(error)) = refused else { panic!("{refused:?}") };
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Unavailable, Effect::None));
    assert!(error.is_retryable() && error.to_string().contains("nothing was granted"), "{error}");

    silent.open();
    let runtime = runtime();
    let again = async {
        loop {
            match client.try_acquire(&name("again"), &settings).await {
                Ok(answer) => return granted(answer),
                Err(AcquireError::Backend(error)) if error.is_retryable() => tokio::task::yield_now().await,
                Err(error) => panic!("{error}"),
            }
        }
    };
    let lease = runtime.block_on(async { tokio::time::timeout(PATIENCE * 3, again).await });
    drop(lease.expect("used again after the clean-ups"));
    let left = runtime.block_on(async { tokio::time::timeout(PATIENCE * 3, client.shutdown(s(60))).await });
    assert_eq!(left.expect("in time"), 0);
}
