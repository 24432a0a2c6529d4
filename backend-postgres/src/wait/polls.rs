//! The backoff of a waiter or watcher that has no listener.

use std::time::Duration;

use leasehold_backend_common::Pauses;
use leasehold_backend_common::queue_waiter::until_expiry;
use leasehold_backend_common::reconnect::jittered;
use leasehold_core::{BootTime, Contention, PollWaiter};

use crate::Pooler;
use crate::core::Store;

/// Between two attempts that each cost a login.
static BACKOFF: Pauses = Pauses::between(Duration::from_millis(250), Duration::from_secs(4));
/// Behind a pooler, a wait polls on its connection for so long before it gives that up.
const POOLED_FOR: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Polls {
    began: BootTime,
    /// The polls that keep their connection.
    pooled: PollWaiter,
    /// How many polls have followed [`BACKOFF`].
    count: u32,
}

impl Polls {
    pub(crate) fn new(store: &Store) -> Self {
        Polls { began: store.now(), pooled: PollWaiter::new(store.context.clone()), count: 0 }
    }

    /// The pause before the next poll. Before a long one, the idle connections are closed.
    pub(crate) fn next_pause(&mut self, store: &Store, seen: &Contention) -> Duration {
        let is_early = store.config.pooler != Pooler::None && store.now() < self.began + POOLED_FOR;
        if is_early || store.is_multiplexed() {
            return self.pooled.next_pause(seen);
        }
        store.shed();
        let pause = jittered(BACKOFF.after(self.count));
        self.count = self.count.saturating_add(1);
        until_expiry(seen).map_or(pause, |left| left.min(pause))
    }
}
