//! Room for waiters outside the store's queue: a client that takes the same name back again and again yields now and then.
//!
//! A release tells whoever waits in other processes that the name is free, and a client that
//! acquires in the same breath is faster than any of them: a leader that resigns and stands again
//! would win every time. So a waiting acquire of a name that this client released just now yields
//! first, for a part of the time that the client had the name since it last yielded. Holds that are
//! short add up: a fast loop yields a few times a second. Where waiters only look again and again, the
//! part is larger, since a yield that ends before their next look leaves no room.
//!
//! It is a courtesy, not a promise: a few slots per client, overwritten by whichever name comes next,
//! read and written without a lock. A try without waiting never yields.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::{BootTime, LeaseName, PollWaiter, WaitMode};

/// Names remembered at a time: programs that take names back at once have few of them.
const SLOTS: usize = 16;
/// A release longer ago has left room enough.
const JUST_NOW: Duration = Duration::from_millis(100);
/// Holds that add up to less owe nothing yet.
const OWES_FROM: Duration = Duration::from_millis(250);
/// A yield is this part of the time that the name was held, within the bounds below. So yields cost a
/// fast loop two percent.
const DIVISOR: u32 = 50;
/// Enough for a notification and one try on one machine.
const YIELD_MIN: Duration = Duration::from_millis(5);
/// Enough for the same over a slow link.
const YIELD_MAX: Duration = Duration::from_millis(100);
/// The same part on a store that waiters have to poll.
const DIVISOR_POLLED: u32 = 10;

#[derive(Debug)]
pub(crate) struct Handover {
    slots: [Slot; SLOTS],
    divisor: u32,
    longest: Duration,
}

#[derive(Debug, Default)]
struct Slot {
    name: AtomicU64,
    released_at: AtomicU64,
    held_nanos: AtomicU64,
}

impl Handover {
    pub(crate) fn new(wait: WaitMode) -> Self {
        let (divisor, longest) = match wait {
            WaitMode::Notify => (DIVISOR, YIELD_MAX),
            WaitMode::Poll => (DIVISOR_POLLED, PollWaiter::PAUSE_MAX),
        };
        Handover { slots: Default::default(), divisor, longest }
    }

    /// Notes that a lease of `name`, held since `since`, was given back.
    pub(crate) fn released(&self, name: &LeaseName, since: BootTime, now: BootTime) {
        let (slot, hash) = self.slot(name);
        let held = now.since(since).as_nanos() as u64;
        let known = slot.name.swap(hash, Ordering::Relaxed) == hash;
        let before = if known { slot.held_nanos.load(Ordering::Relaxed) } else { 0 };
        slot.held_nanos.store(before.saturating_add(held), Ordering::Relaxed);
        slot.released_at.store(now.as_nanos(), Ordering::Relaxed);
    }

    /// How long an acquire of `name` is to leave the name alone. Asked once for each acquire: the debt is
    /// paid then.
    pub(crate) fn owed(&self, name: &LeaseName, now: BootTime) -> Option<Duration> {
        let (slot, hash) = self.slot(name);
        let released_at = BootTime::from_nanos(slot.released_at.load(Ordering::Relaxed));
        if slot.name.load(Ordering::Relaxed) != hash || now.since(released_at) >= JUST_NOW {
            return None;
        }
        let held = Duration::from_nanos(slot.held_nanos.load(Ordering::Relaxed));
        if held < OWES_FROM || crate::mutant!(ReturnsAtOnce) {
            return None;
        }
        slot.held_nanos.store(0, Ordering::Relaxed);
        Some((held / self.divisor).clamp(YIELD_MIN, self.longest))
    }

    fn slot(&self, name: &LeaseName) -> (&Slot, u64) {
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        let hash = hasher.finish();
        (&self.slots[hash as usize % SLOTS], hash)
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::*;

    fn at(ms: u64) -> BootTime {
        BootTime::ZERO + Duration::from_millis(1_000_000 + ms)
    }

    #[test]
    fn who_held_long_and_returns_at_once_yields_once() {
        let handover = Handover::new(WaitMode::Notify);
        let name: LeaseName = "n".parse().expect("legal");
        assert_eq!(handover.owed(&name, at(0)), None, "never held");
        handover.released(&name, at(0), at(1000));
        assert_eq!(handover.owed(&name, at(1001)), Some(Duration::from_millis(20)));
        assert_eq!(handover.owed(&name, at(1001)), None, "paid");
        handover.released(&name, at(1001), at(3_600_000));
        assert_eq!(handover.owed(&name, at(3_600_000)), Some(YIELD_MAX));
        handover.released(&name, at(3_600_000), at(3_601_000));
        assert_eq!(handover.owed(&name, at(3_601_000) + JUST_NOW), None, "there was room meanwhile");
        assert_eq!(handover.owed(&"other".parse().expect("legal"), at(3_601_000)), None);
    }

    #[test]
    fn waiters_that_poll_get_the_time_for_a_look() {
        let handover = Handover::new(WaitMode::Poll);
        let name: LeaseName = "n".parse().expect("legal");
        handover.released(&name, at(0), at(1000));
        assert_eq!(handover.owed(&name, at(1001)), Some(Duration::from_millis(100)));
        handover.released(&name, at(1001), at(9000));
        assert_eq!(handover.owed(&name, at(9000)), Some(PollWaiter::PAUSE_MAX));
    }

    #[test]
    fn short_holds_add_up_and_cost_two_percent() {
        let handover = Handover::new(WaitMode::Notify);
        let name: LeaseName = "n".parse().expect("legal");
        let (mut yielded, mut held, mut now) = (Duration::ZERO, Duration::ZERO, at(0));
        for _ in 0..10_000 {
            let since = now;
            now = now + Duration::from_millis(1);
            held += Duration::from_millis(1);
            handover.released(&name, since, now);
            if let Some(pause) = handover.owed(&name, now) {
                yielded += pause;
                now = now + pause;
            }
        }
        assert_eq!(yielded, held / DIVISOR);
    }
}
