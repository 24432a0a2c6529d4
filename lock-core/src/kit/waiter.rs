//! Waiting by looking again, for stores that cannot tell.

use std::time::Duration;

use async_trait::async_trait;

use crate::types::rng::Jitter;
use crate::{BackendContext, Contention, Waiter};

/// A waiter that polls with exponential backoff, and never sleeps past the holder's expiry.
///
/// The delay starts at 5 ms and grows by 50% each time, up to 250 ms. Jitter shortens each delay by up to
/// half, so that waiters do not retry in lockstep.
#[derive(Debug)]
pub struct PollWaiter {
    context: BackendContext,
    pause: Duration,
    pause_max: Duration,
    jitter: Jitter,
}

impl PollWaiter {
    /// The initial delay.
    pub const PAUSE_MIN: Duration = Duration::from_millis(5);
    /// The maximum delay, and so the longest time for which a release can go unnoticed.
    pub const PAUSE_MAX: Duration = Duration::from_millis(250);

    /// A waiter that has not waited yet.
    pub fn new(context: BackendContext) -> Self {
        Self::at_most(Self::PAUSE_MAX, context)
    }

    /// A waiter whose pauses are cut off at `pause_max`.
    pub fn at_most(pause_max: Duration, context: BackendContext) -> Self {
        PollWaiter { context, pause: Self::PAUSE_MIN, pause_max, jitter: Jitter::seeded() }
    }

    /// Returns the next delay, with backoff and jitter applied, and capped at the holder's expiry. For
    /// waiters that combine polling with notifications.
    pub fn next_pause(&mut self, seen: &Contention) -> Duration {
        let pause = self.jitter.shorten(self.pause, 50).min(self.pause_max);
        self.pause = (self.pause + self.pause / 2).min(Self::PAUSE_MAX);
        seen.remaining.map_or(pause, |left| pause.min(left.max(Duration::from_millis(1))))
    }
}

#[async_trait]
impl Waiter for PollWaiter {
    async fn wait(&mut self, seen: &Contention) {
        let pause = self.next_pause(seen);
        self.context.sleep(pause).await;
    }
}
