//! The silences that every server can have.

use fastrand::Rng;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::{Proc, boot_now};

use super::{Campaign, Meetings, Outcome, Store, StoreFault, TTL};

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

const EACH: [Silence; 4] = [ShortCut, LongCut, ShortFreeze, LongFreeze];
const BLOCK: &[Silence] = &[ShortCut, ShortCut, ShortCut, ShortFreeze, ShortFreeze, LongCut, LongFreeze];

/// One server whose only faults are silences. `url` leads through `link`.
pub(crate) struct Silenced<'a> {
    pub(crate) url: String,
    pub(crate) link: &'a Proxy,
    pub(crate) server: &'a Proc,
}

impl Store for Silenced<'_> {
    fn url(&self) -> String {
        self.url.clone()
    }

    fn disturb(&self, campaign: &Campaign<'_>) {
        let server = self.server;
        campaign.sabotage(&EACH, BLOCK, (60, 130), |what, rng| {
            let from = boot_now();
            what.keep(self.link, |still| assert!(if still { server.freeze() } else { server.thaw() }), rng);
            let to = boot_now();
            let ends_leases = what.is_long() || StoreFault::is_too_long(from, to);
            let backoff = std::time::Duration::ZERO;
            StoreFault { what: what.name(), from, to, backoff, ends_leases, is_down: true, forgets: false }
        });
    }

    fn assert_dangers(&self, outcome: &Outcome) {
        let seen = EACH.map(|what| what.met(outcome));
        assert!(seen.iter().any(|seen| seen.met > 0), "nothing met a holder");
        assert!(
            outcome.is_short || seen.iter().any(|seen| seen.lived > 0),
            "nobody lived through a short fault"
        );
        assert!(outcome.is_short || seen.iter().any(|seen| seen.lost > 0), "no long fault cost a lease");
    }
}
