//! The backoff of a waiter or watcher that has no listener.

use std::time::Duration;

use leasehold_backend_common::queue_waiter::until_expiry;
use leasehold_backend_common::reconnect::jittered;
use leasehold_backend_common::{Pauses, room};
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

    /// The pause after a poll that `took` so long. Before a long one, the idle connections are closed.
    pub(crate) fn next_pause(&mut self, store: &Store, seen: &Contention, took: Duration) -> Duration {
        let is_early = store.config.pooler != Pooler::None && store.now() < self.began + POOLED_FOR;
        if is_early || store.is_multiplexed() {
            return self.pooled.next_pause(seen);
        }
        store.shed();
        // A pooler limits the server's connections itself.
        let took = if store.config.pooler == Pooler::None { took } else { Duration::ZERO };
        let pause = jittered(longest_pause(self.count, took));
        self.count = self.count.saturating_add(1);
        until_expiry(seen).map_or(pause, |left| left.min(pause))
    }
}

fn longest_pause(count: u32, took: Duration) -> Duration {
    BACKOFF.after(count).max(room::pause_after(took))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_poll_stretches_the_pause() {
        let ms = Duration::from_millis;
        for (count, took, pause) in
            [(0, 10, 250), (0, 100, 800), (9, 100, 4_000), (9, 1_000, 8_000), (9, 60_000, 16_000)]
        {
            assert_eq!(
                longest_pause(count, ms(took)),
                ms(pause),
                "after {count} polls, the last of {took} ms"
            );
        }
    }
}
