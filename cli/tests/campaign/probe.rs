//! Is it the machine? A thread that does what a renewal does: it sleeps, is woken, and writes to the same
//! disk. While it stands still, a lease may be lost without a fault of ours and without any defect.

use std::fs::File;
use std::io::{Seek, Write};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leasehold_testkit::boot_now;

const EVERY: Duration = Duration::from_millis(20);
/// A renewal may have come too late for a stall of this length: what is left of the ttl when the third try begins.
const STALL: Duration = Duration::from_millis(500);
/// The probe was woken so much too late that it counts as standing still.
const LATE_WAKE: Duration = Duration::from_millis(5);

/// Times from and to, on the boot clock.
type Span = (Duration, Duration);

/// Times in which the machine stood still.
#[derive(Debug, Default)]
pub(crate) struct Stalls {
    /// Turns of the probe, its write to the disk included, that took longer than [`STALL`].
    turns: Mutex<Vec<Span>>,
    /// Times in which the probe should have run and did not. The disk has no part in these: whoever only has
    /// to send a signal needs none.
    unscheduled: Mutex<Vec<Span>>,
}

impl Stalls {
    /// Watches until `done`.
    pub(crate) fn watch(&self, mut file: File, done: &AtomicBool) {
        while !done.load(Ordering::Acquire) {
            let from = boot_now();
            std::thread::sleep(EVERY);
            let woken = boot_now();
            let written =
                file.rewind().and_then(|()| file.write_all(&[0; 4096])).and_then(|()| file.sync_data());
            written.expect("own file");
            let to = boot_now();
            if woken - from >= EVERY + LATE_WAKE {
                self.unscheduled.lock().expect("nobody panics with it").push((from + EVERY, woken));
            }
            if to - from >= STALL {
                self.turns.lock().expect("nobody panics with it").push((from, to));
            }
        }
    }

    /// The longest stalled turn that touches the time from `from` to `to`.
    pub(crate) fn between(&self, from: Duration, to: Duration) -> Option<Duration> {
        let turns = self.turns.lock().expect("nobody panics with it");
        turns.iter().filter(|turn| turn.0 <= to && from <= turn.1).map(|turn| turn.1 - turn.0).max()
    }

    /// For how much of the time from `from` to `to` the probe itself was not run.
    pub(crate) fn stood_still(&self, from: Duration, to: Duration) -> Duration {
        let spans = self.unscheduled.lock().expect("nobody panics with it");
        spans.iter().map(|span| span.1.min(to).saturating_sub(span.0.max(from))).sum()
    }

    /// The same, where it adds up to a stall: an overloaded machine takes the time of a renewal in many short pieces.
    pub(crate) fn starved(&self, from: Duration, to: Duration) -> Option<Duration> {
        Some(self.stood_still(from, to)).filter(|still| *still >= STALL)
    }

    /// Whether the machine went on at most `after` before `at`, having stood still for `least` or longer.
    pub(crate) fn went_on_just_before(&self, at: Duration, after: Duration, least: Duration) -> bool {
        let spans = self.unscheduled.lock().expect("nobody panics with it");
        // The probe may have been woken a moment later than others.
        spans.iter().any(|span| span.1 - span.0 >= least && span.1 <= at + after && at <= span.1 + after)
    }

    /// The longest of all turns.
    pub(crate) fn longest(&self) -> Duration {
        self.between(Duration::ZERO, Duration::MAX).unwrap_or_default()
    }
}

#[test]
fn only_what_overlaps_counts_as_standing_still() {
    let ms = Duration::from_millis;
    let stalls = Stalls::default();
    stalls.unscheduled.lock().expect("unused").extend([(ms(10), ms(20)), (ms(50), ms(90))]);
    assert_eq!(stalls.stood_still(ms(15), ms(60)), ms(5 + 10));
    assert_eq!(stalls.stood_still(ms(20), ms(50)), Duration::ZERO);
    assert!(stalls.went_on_just_before(ms(95), ms(10), ms(40)));
    assert!(!stalls.went_on_just_before(ms(110), ms(10), ms(40)), "long after");
    assert!(!stalls.went_on_just_before(ms(25), ms(10), ms(40)), "it was short");
}
