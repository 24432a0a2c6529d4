//! A waiter with a subscription and an entry in the store's queue, which polls while it cannot have them.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{
    AcquireRequest, BackendContext, BackendError, BootTime, Contention, Mode, QueueEntries, QueueEntry,
    WaitQueue, Waiter, async_trait,
};

use crate::listen::Subscription;

/// Stores let a grant expire up to this much after the time that they report.
const EXPIRY_STEP: Duration = Duration::from_millis(1);
/// The least time between two writes of a [`Reservation`]. Its entry outlives this and a pause of 4 s.
const RESERVE_EVERY: Duration = Duration::from_secs(1);

/// What a waiter needs in order to be notified. It polls while either part is missing.
#[derive(Debug, Default)]
pub struct Place {
    /// The entry in the name's queue.
    pub entry: Option<QueueEntry>,
    /// Made before the entry, whose turn may come at once.
    pub subscription: Option<Subscription>,
}

/// The queue entry of a waiter that polls. Overlapping holders make way only for an entry.
///
/// Nothing notifies the waiter, so it delays those behind it. The entry is therefore extended only while it is needed.
#[derive(Debug, Default)]
pub struct Reservation {
    entry: Option<QueueEntry>,
    refresh_at: BootTime,
    expires_at: BootTime,
}

impl Reservation {
    /// Whether its entry may still be in the store. The entry expires once the readers have left.
    pub fn is_live(&self, now: BootTime) -> bool {
        now < self.expires_at
    }

    /// Whether overlapping holders could refuse `request` for ever: it is a writer behind readers, or needs several permits.
    pub fn is_needed(seen: &Contention, request: &AcquireRequest) -> bool {
        let has_readers = seen.holder.as_ref().is_some_and(|holder| holder.is_shared);
        (has_readers && request.mode == Mode::Exclusive) || request.mode.permits_needed() > 1
    }

    /// Writes or extends the entry, if it [is needed](Reservation::is_needed).
    ///
    /// # Cancel safety
    /// If the future is dropped, the entry is removed in the background.
    pub async fn keep(
        &mut self,
        seen: &Contention,
        request: &AcquireRequest,
        entries: &Arc<QueueEntries>,
        queue: Arc<dyn WaitQueue>,
        context: &BackendContext,
    ) {
        if Self::is_needed(seen, request) && context.now() >= self.refresh_at {
            self.refresh_at = context.now() + RESERVE_EVERY;
            self.write(QueueEntry::TTL_MAX, request, entries, queue, context).await;
        }
    }

    /// Writes or extends the entry for `ttl`. It is as safe to cancel as [`Reservation::keep`].
    pub async fn write(
        &mut self,
        ttl: Duration,
        request: &AcquireRequest,
        entries: &Arc<QueueEntries>,
        queue: Arc<dyn WaitQueue>,
        context: &BackendContext,
    ) {
        // Forgotten first, so that dropping the last entry does not give up its position.
        entries.take(&request.owner);
        self.entry = None;
        let mut lasting = request.clone();
        lasting.store_ttl = ttl;
        self.entry = Some(entries.join(queue, &lasting, context).await);
        self.expires_at = context.now() + ttl;
    }
}

/// What differs between stores: when a waiter may keep a connection, and how it polls without one.
#[async_trait]
pub trait Policy: Debug + Send + Sync + 'static {
    /// Takes, moves or gives up the place, at the start and before each wait. Returns whether it has subscribed anew.
    async fn update(&mut self, place: &mut Place) -> Result<bool, BackendError>;

    /// Closes the connections that a client does not need while it waits for a notification.
    fn close_idle(&self);

    /// Sleeps until the next attempt of a waiter without a place, after [keeping](Reservation::keep) its reservation.
    async fn poll(&mut self, seen: &Contention, reservation: &mut Reservation);

    /// Waits with an entry that has no subscription, and returns whether the store ended the wait. None if the waiter has to poll.
    async fn block(&mut self, _: &mut QueueEntry, _: &Contention) -> Option<bool> {
        None
    }

    /// A notification has ended a wait.
    fn notified(&self) {}
}

#[derive(Debug)]
struct QueueWaiter<P> {
    policy: P,
    place: Place,
    reservation: Reservation,
    was_notified: bool,
}

/// A waiter that has subscribed and joined the queue, if `policy` allows it.
///
/// # Errors
/// That of [`Policy::update`].
pub async fn start(mut policy: impl Policy) -> Result<Box<dyn Waiter>, BackendError> {
    let mut place = Place::default();
    policy.update(&mut place).await?;
    Ok(Box::new(QueueWaiter { policy, place, reservation: Reservation::default(), was_notified: false }))
}

/// The time until the holder has expired, after which a waiter has to try again (I9).
pub fn until_expiry(seen: &Contention) -> Option<Duration> {
    seen.remaining.map(|left| left.saturating_add(EXPIRY_STEP))
}

#[async_trait]
impl<P: Policy> Waiter for QueueWaiter<P> {
    async fn wait(&mut self, seen: &Contention) {
        self.was_notified = false;
        // A release before a new subscription was missed, so try again at once. If subscribing fails, poll.
        if self.policy.update(&mut self.place).await.unwrap_or(false) {
            return;
        }
        let ended = match &mut self.place {
            Place { entry: Some(entry), subscription: Some(subscription) } => {
                // The last attempt may have opened a connection.
                self.policy.close_idle();
                Some(entry.wait(seen, subscription.wakeup.woken()).await)
            }
            Place { entry: Some(entry), subscription: None } => self.policy.block(entry, seen).await,
            Place { entry: None, .. } => None,
        };
        let Some(was_notified) = ended else { return self.policy.poll(seen, &mut self.reservation).await };
        self.was_notified = was_notified;
        if self.was_notified {
            self.policy.notified();
        }
    }

    fn is_blocked(&self) -> bool {
        self.place.entry.as_ref().is_some_and(QueueEntry::is_blocked)
    }

    fn is_first(&self) -> bool {
        self.place.entry.as_ref().is_some_and(QueueEntry::is_first)
    }

    fn lag(&self) -> Option<Duration> {
        self.was_notified.then_some(Duration::ZERO)
    }

    async fn leave(&mut self) {
        // Both stand for the same entry in the store.
        if let Some(entry) = self.place.entry.as_mut().or(self.reservation.entry.as_mut()) {
            entry.leave().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::{Attempt, Claim, LeaseBackend, ManualClock, MemoryBackend, OwnerId, Watchdog};

    use super::*;

    struct Blocked;

    #[async_trait]
    impl WaitQueue for Blocked {
        async fn join(&self, _: &Claim, ttl: Duration) -> Result<Duration, BackendError> {
            Ok(ttl)
        }

        async fn leave(&self, _: &Claim) -> Result<(), BackendError> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn a_reservation_lapses_after_the_readers_have_left() {
        const TTL: Duration = Duration::from_secs(30);
        let clock = ManualClock::new();
        let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
        let context = watchdog.context();
        let store = MemoryBackend::new(context.clone());
        let [mut reader, writer] = [(); 2].map(|()| {
            AcquireRequest::new("job".parse().expect("a name"), OwnerId::random(), TTL, context.now())
        });
        reader.mode = Mode::Shared;
        assert!(matches!(store.acquire(&reader).await, Ok(Attempt::Granted(_))));
        let Ok(Attempt::Held(read)) = store.acquire(&writer).await else { panic!("a reader has it") };

        let (mut reservation, entries) = (Reservation::default(), Arc::new(QueueEntries::default()));
        let other = Contention::default();
        for (seen, is_live) in
            [(&other, false), (&read, true), (&other, true), (&other, false), (&read, true)]
        {
            clock.advance(QueueEntry::TTL_MAX / 2);
            reservation.keep(seen, &writer, &entries, Arc::new(Blocked), &context).await;
            assert_eq!(reservation.is_live(context.now()), is_live, "at {:?}", context.now());
        }
    }
}
