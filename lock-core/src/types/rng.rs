//! Randomness for jitter: small and seedable, good enough to keep timers out of step.

use std::time::Duration;

use crate::BootTime;

/// Shortens times at random.
#[derive(Clone, Debug)]
pub(crate) struct Jitter(fastrand::Rng);

/// Shortens times at random, and those alike that are counted from one moment.
#[derive(Clone, Debug)]
pub(crate) struct SharedJitter(u64);

impl SharedJitter {
    pub(crate) fn seeded() -> Self {
        SharedJitter(fastrand::u64(..))
    }

    #[cfg(test)]
    pub(crate) fn with_seed(seed: u64) -> Self {
        SharedJitter(seed)
    }

    /// `d` less up to `percent` of it: the same for every `d` that is counted from `anchor`.
    pub(crate) fn shorten(&self, d: Duration, percent: u32, anchor: BootTime) -> Duration {
        let seed = fastrand::Rng::with_seed(self.0 ^ anchor.as_nanos()).u64(..);
        Jitter(fastrand::Rng::with_seed(seed)).shorten(d, percent)
    }
}

impl Jitter {
    pub(crate) fn seeded() -> Self {
        Jitter(fastrand::Rng::new())
    }

    /// `d` less up to `percent` of it.
    pub(crate) fn shorten(&mut self, d: Duration, percent: u32) -> Duration {
        let part = d / 100 * percent;
        let nanos = u64::try_from(part.as_nanos()).unwrap_or(u64::MAX);
        d - Duration::from_nanos(if nanos == 0 { 0 } else { self.0.u64(..nanos) })
    }
}
