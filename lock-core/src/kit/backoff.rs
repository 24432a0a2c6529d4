//! Exponential backoff.

use std::time::Duration;

use crate::types::rng::Jitter;

/// The pauses between attempts. They double from the first to the longest.
#[derive(Clone, Debug)]
pub struct Backoff {
    first: Duration,
    /// May be changed between two pauses. It limits the one after [`Backoff::pause`].
    pub longest: Duration,
    pause: Duration,
}

impl Backoff {
    /// A backoff that has not paused yet.
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Backoff { first, longest, pause: first }
    }

    /// The pause that follows `earlier` pauses, for callers that count their own failures.
    pub fn after(&self, earlier: u32) -> Duration {
        self.first.saturating_mul(2u32.saturating_pow(earlier)).min(self.longest)
    }

    /// The next pause, without taking it.
    pub fn pause(&self) -> Duration {
        self.pause
    }

    /// Takes the next pause.
    pub fn next_pause(&mut self) -> Duration {
        let doubled = self.pause.saturating_mul(2).max(self.first).min(self.longest);
        std::mem::replace(&mut self.pause, doubled)
    }

    /// Takes the next pause, shortened by up to half so that clients do not retry together.
    pub fn next_jittered(&mut self) -> Duration {
        Jitter::seeded().shorten(self.next_pause(), 50)
    }

    /// Starts over with the first pause.
    pub fn reset(&mut self) {
        self.pause = self.first;
    }

    /// Starts over after one pause of zero.
    pub fn skip(&mut self) {
        self.pause = Duration::ZERO;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(50));

    fn take<const N: usize>(backoff: &mut Backoff) -> [u128; N] {
        std::array::from_fn(|_| backoff.next_pause().as_millis())
    }

    #[test]
    fn pauses_double_up_to_the_longest_and_start_over() {
        assert_eq!([0, 1, 2, 3, u32::MAX].map(|n| BACKOFF.after(n).as_millis()), [10, 20, 40, 50, 50]);
        let mut backoff = BACKOFF;
        assert_eq!(take::<5>(&mut backoff), [10, 20, 40, 50, 50]);
        backoff.longest = Duration::from_millis(150);
        assert_eq!(take::<3>(&mut backoff), [50, 100, 150]);
        backoff.reset();
        assert_eq!(take::<2>(&mut backoff), [10, 20]);
        backoff.skip();
        assert_eq!(take::<3>(&mut backoff), [0, 10, 20]);
    }

    #[test]
    fn jitter_shortens_a_pause_by_half_at_most() {
        let (mut backoff, mut shortened) = (BACKOFF, 0);
        for earlier in 0..100 {
            let (full, pause) = (BACKOFF.after(earlier), backoff.next_jittered());
            assert!((full / 2..=full).contains(&pause), "{pause:?} of {full:?}");
            shortened += u32::from(pause < full);
        }
        assert!(shortened > 0);
    }
}
