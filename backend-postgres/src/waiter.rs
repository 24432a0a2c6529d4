//! Waiting for a name: a subscription at its bell, a mark on its row, and a look when the holder that was seen has run out, or
//! a few seconds are over.
//!
//! A release only tells where somebody waits, and a refused attempt writes nothing: so the waiter notes in the row of
//! the holder that it saw that somebody waits. Where that holder is not there any more, it is worth trying again, and
//! the wait is over before it began.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use leasehold_core::{Contention, LeaseName, PollWaiter, Waiter, async_trait};

use crate::core::Store;
use crate::hub::Subscription;

/// A row runs out within the microsecond after its end.
const EXPIRY_STEP: Duration = Duration::from_millis(1);
/// How long a waiter sleeps at most, up to a half less. What was seen may end before its time without a word: a ttl
/// that was made shorter and ran out, a row that was deleted, a server clock that was set forward.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// Woken by a release of its name, by every loss and return of the connection that listens, by the holder's end, and
/// every few seconds.
#[derive(Debug)]
pub(crate) struct PostgresWaiter {
    store: Arc<Store>,
    subscription: Subscription,
    name: LeaseName,
    /// For a row that cannot be marked.
    poll: PollWaiter,
    was_notified: bool,
}

impl PostgresWaiter {
    pub(crate) fn new(store: &Arc<Store>, subscription: Subscription, name: LeaseName) -> Self {
        let poll = PollWaiter::new(store.context.clone());
        PostgresWaiter { store: Arc::clone(store), subscription, name, poll, was_notified: false }
    }
}

#[async_trait]
impl Waiter for PostgresWaiter {
    async fn wait(&mut self, seen: &Contention) {
        self.was_notified = self.subscription.has_rung();
        if self.was_notified {
            return;
        }
        match self.store.mark(&self.name, seen).await {
            Ok(true) => {}
            // Its lock is held and its row free: by a transaction of a user's, perhaps for long. Nobody will tell.
            Ok(false) if seen.holder.is_none() && seen.remaining.is_none() => {
                return self.poll.wait(seen).await;
            }
            // The name changed hands meanwhile.
            Ok(false) => return,
            // Nobody will tell: look again soon, and mark again then.
            Err(_) => return self.poll.wait(seen).await,
        }
        let left = seen.remaining.map_or(PollWaiter::PAUSE_MAX, |left| left.saturating_add(EXPIRY_STEP));
        let left = left.min(self.store.jittered(LOOK_EVERY));
        let end = self.store.context.sleep_until(self.store.now() + left);
        self.was_notified = matches!(select(pin!(self.subscription.rung()), end).await, Either::Left(_));
    }

    fn lag(&self) -> Option<Duration> {
        self.was_notified.then_some(Duration::ZERO)
    }
}
