//! How long things take: the last few hundred measurements, in a fixed number of buckets.
//!
//! Renewals are planned by the slowest hundredth, so that the usual hiccup of store or machine leaves time for another
//! try ([`crate::engine::settings::RenewalPlan::derive`]). One hiccup alone is no measure: it would have a lease renewed several
//! times as often for the next hundred calls.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

/// Bucket `i` counts what took less than 2^i times 64 µs, up to more than an hour.
const BUCKETS: usize = 28;
const UNIT_US: u64 = 64;
/// After so many all counts are halved: what is old weighs less and less.
const KEPT: u32 = 512;
/// From so many on, the slowest one alone does not count.
const SEVERAL: u32 = 8;

/// Recent durations. Adding one looks at every bucket; asking is one load, since each renewed lease asks.
#[derive(Debug, Default)]
pub(crate) struct Measured {
    buckets: [AtomicU32; BUCKETS],
    total: AtomicU32,
    p99_us: AtomicU64,
}

impl Measured {
    pub(crate) fn add(&self, took: Duration) {
        self.buckets[bucket(took)].fetch_add(1, Ordering::Relaxed);
        if self.total.fetch_add(1, Ordering::Relaxed) + 1 >= KEPT {
            // Two who halve at once forget a little more.
            self.total.store(KEPT / 2, Ordering::Relaxed);
            for count in &self.buckets {
                count.store(count.load(Ordering::Relaxed) / 2, Ordering::Relaxed);
            }
        }
        self.p99_us.store(self.look(), Ordering::Relaxed);
    }

    /// An acquire took so long. The first ones may have made connections, as no renewal does while nothing breaks: they
    /// stand for a measurement until a renewal was answered, and are none.
    pub(crate) fn add_acquire(&self, took: Duration) {
        if self.total.load(Ordering::Relaxed) == 0 {
            self.p99_us.store(UNIT_US << bucket(took), Ordering::Relaxed);
        } else {
            self.add(took);
        }
    }

    /// What all but the slowest hundredth stayed below; zero without a measurement.
    pub(crate) fn p99(&self) -> Duration {
        Duration::from_micros(self.p99_us.load(Ordering::Relaxed))
    }

    fn look(&self) -> u64 {
        let counts: [u32; BUCKETS] = std::array::from_fn(|i| self.buckets[i].load(Ordering::Relaxed));
        let all = counts.iter().sum::<u32>();
        let mut slower = (all / 100).max(u32::from(all >= SEVERAL));
        for (i, &count) in counts.iter().enumerate().rev() {
            if count > slower {
                return UNIT_US << i;
            }
            slower -= count;
        }
        0
    }
}

/// Where it is counted.
fn bucket(took: Duration) -> usize {
    let units = u64::try_from(took.as_micros()).unwrap_or(u64::MAX) / UNIT_US;
    ((u64::BITS - units.leading_zeros()) as usize).min(BUCKETS - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_acquire_counts_until_a_renewal_does_and_one_hiccup_until_several_do() {
        let ms = Duration::from_millis;
        let measured = Measured::default();
        measured.add_acquire(ms(700));
        assert!((ms(700)..ms(1400)).contains(&measured.p99()), "{:?}", measured.p99());
        measured.add(ms(3));
        assert!((ms(3)..ms(6)).contains(&measured.p99()), "{:?}", measured.p99());
        measured.add_acquire(ms(700));
        assert!(measured.p99() >= ms(700), "of two measurements each counts: {:?}", measured.p99());
        for _ in 2..SEVERAL {
            measured.add(ms(3));
        }
        assert!(measured.p99() < ms(6), "one of several: {:?}", measured.p99());
    }

    #[test]
    fn the_slowest_hundredth_counts_and_what_is_old_is_forgotten() {
        let ms = Duration::from_millis;
        let measured = Measured::default();
        assert_eq!(measured.p99(), Duration::ZERO);
        measured.add(ms(700));
        assert!((ms(700)..ms(1400)).contains(&measured.p99()), "{:?}", measured.p99());
        for _ in 0..150 {
            measured.add(ms(3));
        }
        assert!((ms(3)..ms(6)).contains(&measured.p99()), "one of 150: {:?}", measured.p99());
        for _ in 0..2_000 {
            measured.add(ms(40));
        }
        for _ in 0..3_000 {
            measured.add(Duration::ZERO);
        }
        assert!(measured.p99() < ms(1), "{:?}", measured.p99());
        measured.add(Duration::MAX);
        measured.add(Duration::from_nanos(1));
    }
}
