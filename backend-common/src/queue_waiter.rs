//! A waiter with a subscription and an entry in the store's queue, which polls while it cannot have them.

use std::fmt::Debug;
use std::time::Duration;

use leasehold_core::{BackendError, Contention, QueueEntry, Waiter, async_trait};

use crate::listen::Subscription;

/// Stores let a grant expire up to this much after the time that they report.
const EXPIRY_STEP: Duration = Duration::from_millis(1);

/// What a waiter needs in order to be notified. It polls while either part is missing.
#[derive(Debug, Default)]
pub struct Place {
    /// The entry in the name's queue.
    pub entry: Option<QueueEntry>,
    /// Made before the entry, whose turn may come at once.
    pub subscription: Option<Subscription>,
}

/// What differs between stores: when a waiter may keep a connection, and how it polls without one.
#[async_trait]
pub trait Policy: Debug + Send + Sync + 'static {
    /// Takes, moves or gives up the place, at the start and before each wait. Returns whether it has subscribed anew.
    async fn update(&mut self, place: &mut Place) -> Result<bool, BackendError>;

    /// Closes the connections that a client does not need while it waits for a notification.
    fn close_idle(&self);

    /// Sleeps until the next attempt of a waiter without a place.
    async fn poll(&mut self, seen: &Contention);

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
    was_notified: bool,
}

/// A waiter that has subscribed and joined the queue, if `policy` allows it.
///
/// # Errors
/// That of [`Policy::update`].
pub async fn start(mut policy: impl Policy) -> Result<Box<dyn Waiter>, BackendError> {
    let mut place = Place::default();
    policy.update(&mut place).await?;
    Ok(Box::new(QueueWaiter { policy, place, was_notified: false }))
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
        let Some(was_notified) = ended else { return self.policy.poll(seen).await };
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
        if let Some(entry) = &mut self.place.entry {
            entry.leave().await;
        }
    }
}
