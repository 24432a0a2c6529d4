//! Waiting for a name.
//!
//! **With a listener**: a release only notifies where somebody waits, and a refused attempt writes nothing. So the waiter
//! marks the row of the holder that it saw. If that holder is gone, the wait is over before it began. It also ends
//! when the holder has expired, or after a few seconds.
//!
//! **Without one**, when the server is nearly full or behind a pooler: the waiter polls with backoff, and keeps no
//! connection in between ([`crate::room`]). It gets a listener when there is room again.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use leasehold_core::{BackendError, BootTime, Contention, LeaseName, PollWaiter, Waiter, async_trait};

use crate::Pooler;
use crate::core::Store;
use crate::error::is_full;
use crate::hub::{Hub, Subscription};

/// A row runs out within the microsecond after its end.
const EXPIRY_STEP: Duration = Duration::from_millis(1);
/// How long a waiter sleeps at most, up to a half less. What was seen may end before its time without a word: a ttl
/// that was made shorter and ran out, a row that was deleted, a server clock that was set forward.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// The first and the longest pause between two attempts that each cost a login.
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(4);
/// Behind a pooler, a wait polls on its connection for so long before it gives that up.
const POOLED_FOR: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct PostgresWaiter {
    store: Arc<Store>,
    subscription: Option<Subscription>,
    name: LeaseName,
    /// For a row that cannot be marked.
    poll: PollWaiter,
    began: BootTime,
    backoff: Duration,
    was_notified: bool,
}

impl PostgresWaiter {
    pub(crate) async fn new(store: &Arc<Store>, name: LeaseName) -> Result<Self, BackendError> {
        Ok(PostgresWaiter {
            subscription: subscribe(store, &name).await?,
            store: Arc::clone(store),
            name,
            poll: PollWaiter::new(store.context.clone()),
            began: store.now(),
            backoff: BACKOFF_MIN,
            was_notified: false,
        })
    }

    async fn back_off(&mut self, seen: &Contention) {
        let store = &self.store;
        if store.config.pooler != Pooler::None && store.now() < self.began + POOLED_FOR {
            return self.poll.wait(seen).await;
        }
        store.shed().await;
        let pause = store.jittered(self.backoff);
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        let pause = seen.remaining.map_or(pause, |left| pause.min(left.saturating_add(EXPIRY_STEP)));
        store.context.sleep_until(store.now() + pause).await;
    }
}

/// None if the server has no room for a listener.
async fn subscribe(store: &Arc<Store>, name: &LeaseName) -> Result<Option<Subscription>, BackendError> {
    let joining = async {
        if !store.has_room().await? {
            return Ok(None);
        }
        store.shed().await;
        Hub::join(store, name.as_str(), store.give_up()).await.map(Some)
    };
    match joining.await {
        Err(error) if is_full(&error) => Ok(None),
        joined => joined,
    }
}

#[async_trait]
impl Waiter for PostgresWaiter {
    async fn wait(&mut self, seen: &Contention) {
        self.was_notified = self.subscription.as_mut().is_some_and(Subscription::has_rung);
        if self.was_notified {
            return;
        }
        if self.subscription.is_none() {
            self.subscription = subscribe(&self.store, &self.name).await.unwrap_or_default();
            if self.subscription.is_some() {
                // A release since the last attempt was not heard.
                return;
            }
        } else if self.store.hub.is_crowded() {
            self.subscription = None;
        }
        let Some(subscription) = &mut self.subscription else { return self.back_off(seen).await };
        // An attempt may have opened a connection of its own.
        self.store.shed().await;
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
        self.was_notified = matches!(select(pin!(subscription.rung()), end).await, Either::Left(_));
    }

    fn lag(&self) -> Option<Duration> {
        self.was_notified.then_some(Duration::ZERO)
    }
}
