//! The silences that every server can have.

use fastrand::Rng;
use leasehold_testkit::proxy::Proxy;

use super::{Meetings, Outcome, TTL};

/// A store that does not answer for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Silence {
    ShortCut,
    LongCut,
    ShortFreeze,
    LongFreeze,
}

use Silence::{LongCut, LongFreeze, ShortCut, ShortFreeze};

impl Silence {
    /// One name for all reports.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            ShortCut => "cut shorter than the ttl",
            LongCut => "cut longer than the ttl",
            ShortFreeze => "server frozen for less than the ttl",
            LongFreeze => "server frozen for more than the ttl",
        }
    }

    /// Longer than any lease.
    pub(crate) fn is_long(self) -> bool {
        matches!(self, LongCut | LongFreeze)
    }

    /// Cuts the link, or freezes the server by `freeze(true)`, and lets the time pass.
    pub(crate) fn keep(self, link: &Proxy, freeze: impl Fn(bool), rng: &mut Rng) {
        // A short one may cost no lease: see `StoreFault::is_too_long`.
        let percent = if self.is_long() { 130..=170 } else { 10..=22 };
        let lasting = TTL * rng.u32(percent) / 100;
        match self {
            ShortCut | LongCut => {
                link.black_hole();
                std::thread::sleep(lasting);
                link.heal();
            }
            ShortFreeze | LongFreeze => {
                freeze(true);
                std::thread::sleep(lasting);
                freeze(false);
            }
        }
    }

    /// What it did to holders: no lease is held through a long one.
    pub(crate) fn met(self, outcome: &Outcome) -> Meetings {
        let seen = Meetings::of(outcome, self.name());
        assert!(!self.is_long() || seen.lived == 0, "a lease was held through {self:?}");
        seen
    }
}
