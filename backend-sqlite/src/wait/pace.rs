//! How long a waiter pauses between two looks, by its position and the speed of its queue.

use std::time::Duration;

use leasehold_core::backend::Backoff;
use leasehold_core::{BootTime, PollWaiter};

use crate::wait::signals::{LOOK_EVERY_MAX, LOOK_EVERY_MIN};

/// How many waiters of a queue react to commits. The second does, so that it is ready when it becomes the first.
const NEAR: u32 = 2;
/// A slower queue counts as this fast, in case it speeds up.
const PER_PLACE_MAX: Duration = Duration::from_millis(32);

/// What a waiter has seen of its queue's progress.
pub(super) struct Pace {
    ahead: u32,
    /// When `ahead` last fell.
    moved_at: BootTime,
    /// The estimated time of one hand-over.
    per_place: Duration,
}

impl Pace {
    pub(super) fn new(now: BootTime) -> Self {
        Pace { ahead: 0, moved_at: now, per_place: LOOK_EVERY_MIN }
    }

    /// Takes in the position that a look found.
    pub(super) fn record(&mut self, ahead: usize, now: BootTime) {
        let ahead = u32::from(u16::try_from(ahead).unwrap_or(u16::MAX));
        if ahead < self.ahead {
            let measured = now.since(self.moved_at) / (self.ahead - ahead);
            // It grows slowly: after one long hold, everyone would oversleep the short ones that follow.
            self.per_place = measured.min(self.per_place * 2).clamp(LOOK_EVERY_MIN, PER_PLACE_MAX);
            self.moved_at = now;
        }
        self.ahead = ahead;
    }

    pub(super) fn is_near(&self) -> bool {
        self.ahead < NEAR
    }

    /// The pause of a waiter that is not told of commits: half the time until its turn, so that the number of its looks
    /// grows with the logarithm of its position. Longer while the queue stands still.
    pub(super) fn pause(&self, now: BootTime) -> Duration {
        let places = self.ahead + 1;
        let longest = if self.is_near() {
            PollWaiter::PAUSE_MAX
        } else {
            PollWaiter::PAUSE_MAX.clamp(LOOK_EVERY_MAX / 2 * places, LOOK_EVERY_MAX * places)
        };
        (self.per_place * self.ahead / 2).max(self.patience(now)).min(longest)
    }

    /// The least time between two looks of a waiter that is told of commits, after the spacing `before`.
    pub(super) fn spacing(&self, before: Duration, now: BootTime) -> Duration {
        let places = self.ahead + 1;
        Backoff::new(before, self.patience(now))
            .after(1)
            .clamp(LOOK_EVERY_MIN * places, LOOK_EVERY_MAX * places)
    }

    /// A delay that is small beside the time for which the queue has stood still.
    fn patience(&self, now: BootTime) -> Duration {
        (now.since(self.moved_at) / 4).max(LOOK_EVERY_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The looks of a waiter behind `ahead` others until it is near the head, and how long after its turn that is. The
    /// queue stands still for `held`, and then moves one place in each `step`.
    fn approach(ahead: usize, held: Duration, step: Duration) -> (u32, Duration) {
        let (start, mut now, mut looks) = (BootTime::ZERO + held, BootTime::ZERO, 0);
        let mut pace = Pace::new(now);
        pace.record(ahead, now);
        while !pace.is_near() {
            now = now + pace.pause(now);
            let served = now.since(start).as_nanos() / step.as_nanos();
            pace.record(ahead.saturating_sub(served as usize), now);
            looks += 1;
        }
        (looks, now.since(start + step * ahead as u32))
    }

    #[test]
    fn a_steady_queue_costs_few_looks_and_less_than_a_hand_over_of_delay() {
        for ahead in [3, 15, 63, 1_000] {
            for step_ms in [1, 3, 10] {
                let (looks, late) = approach(ahead, Duration::ZERO, Duration::from_millis(step_ms));
                assert!(
                    looks <= 15 && late < Duration::from_millis(step_ms),
                    "{ahead}, {step_ms} ms: {looks} looks, {late:?} late"
                );
            }
        }
    }

    #[test]
    fn after_a_long_hold_a_waiter_is_at_most_one_poll_late() {
        for ahead in 2..31 {
            let (_, late) = approach(ahead, Duration::from_secs(60), Duration::from_millis(1));
            assert!(late <= PollWaiter::PAUSE_MAX, "{ahead}: {late:?}");
        }
    }

    #[test]
    fn idle_waiters_look_a_few_times_a_second() {
        let looks = |ahead| approach(ahead, Duration::from_secs(100), Duration::from_millis(1)).0;
        let per_second = (2..200).map(looks).sum::<u32>() / 100;
        assert!(per_second < 3 * 200, "{per_second}");
    }
}
