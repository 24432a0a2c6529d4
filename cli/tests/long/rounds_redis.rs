//! Many runs of the program contend for a few names on one Redis server. They are killed and frozen, and so is
//! the server; the way to it is cut for less and for more than the ttl, its scripts are flushed, and it is
//! started again with its data and without.
//!
//! A new run takes an emptied local server for a new one, and may get a name whose holder has not been told yet. Until that
//! holder's next renewal the fence at the resource is what excludes it. Everything else overlaps nowhere.

#![cfg(feature = "redis")]

use fastrand::Rng;
use leasehold_testkit::boot_now;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::redis::{Keep, Persistence, RedisOptions, RedisServer};

use crate::campaign::silence::Silence;
use crate::campaign::{Campaign, Meetings, Outcome, Store, StoreFault};

/// What is done to the server and to the way to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sabotage {
    Silent(Silence),
    ScriptFlush,
    RestartWithData,
    RestartWithout,
}

use Sabotage::{RestartWithData, RestartWithout, ScriptFlush, Silent};
use Silence::{LongCut, LongFreeze, ShortCut, ShortFreeze};

/// Each block, in an order that the seed shuffles.
const BLOCK: &[Sabotage] = &[
    Silent(ShortCut),
    Silent(ShortCut),
    Silent(ShortCut),
    Silent(ShortFreeze),
    Silent(ShortFreeze),
    ScriptFlush,
    ScriptFlush,
    RestartWithData,
    RestartWithData,
    RestartWithout,
    Silent(LongCut),
    Silent(LongFreeze),
];
/// All of them.
const EACH: [Sabotage; 7] = [
    Silent(ShortCut),
    Silent(LongCut),
    Silent(ShortFreeze),
    Silent(LongFreeze),
    ScriptFlush,
    RestartWithData,
    RestartWithout,
];

impl Sabotage {
    /// One name for all reports.
    const fn name(self) -> &'static str {
        match self {
            Silent(silence) => silence.name(),
            ScriptFlush => "script flush",
            RestartWithData => "restart with data",
            RestartWithout => "restart without data",
        }
    }
}

/// A server behind a proxy, both sabotaged.
struct Redis {
    server: RedisServer,
    link: Proxy,
}

impl Redis {
    fn start() -> Self {
        let options = RedisOptions::new().persistence(Persistence::AppendAlways);
        let server = options.start().expect("a server of this test's own");
        let link = server.proxy().expect("a proxy");
        Redis { server, link }
    }

    fn freeze(&self, still: bool) {
        if still { self.server.freeze() } else { self.server.thaw() }
    }

    fn carry_out(&self, what: Sabotage, rng: &mut Rng) -> StoreFault {
        let from = boot_now();
        match what {
            Silent(silence) => silence.keep(&self.link, |still| self.freeze(still), rng),
            ScriptFlush => _ = self.server.must(["SCRIPT", "FLUSH", "SYNC"]),
            RestartWithData => self.server.restart(Keep::Data).expect("restarted"),
            RestartWithout => self.server.restart(Keep::Nothing).expect("restarted"),
        }
        let to = boot_now();
        // A busy machine may take its time over what is short.
        let is_long = StoreFault::is_too_long(from, to);
        StoreFault {
            what: what.name(),
            from,
            to,
            backoff: std::time::Duration::ZERO,
            ends_leases: is_long || matches!(what, Silent(LongCut | LongFreeze) | RestartWithout),
            is_down: what != ScriptFlush,
            forgets: what == RestartWithout,
        }
    }
}

impl Store for Redis {
    fn url(&self) -> String {
        self.server.url_at(self.link.addr(), None)
    }

    fn names(&self) -> usize {
        4
    }

    fn is_fenced(&self) -> bool {
        true
    }

    fn disturb(&self, campaign: &Campaign<'_>) {
        campaign.sabotage(&EACH, BLOCK, (60, 130), |what, rng| self.carry_out(what, rng));
    }

    fn assert_dangers(&self, outcome: &Outcome) {
        let is_short = outcome.is_short;
        let seen = EACH.map(|what| match what {
            Silent(silence) => (what, silence.met(outcome)),
            what => (what, Meetings::of(outcome, what.name())),
        });
        println!("  {} late writes after a restart without data, all refused by the fence", outcome.refused);
        // In a short campaign chance decides which of them meets somebody.
        assert!(seen.iter().any(|(_, seen)| seen.met > 0), "nothing met a holder");
        let (mut lost_to_long, mut lived) = (0, 0);
        for (what, seen) in seen {
            assert!(is_short || seen.met >= 3, "{what:?} met {} holders", seen.met);
            match what {
                Silent(LongCut | LongFreeze) => lost_to_long += seen.lost,
                // A short hold may end before its holder is told: chance in a short campaign.
                RestartWithout => assert!(is_short || seen.lost >= 1, "{what:?} forgot no holder"),
                _ => {
                    lived += seen.lived;
                    assert!(is_short || seen.lived >= 2, "{} holders lived through {what:?}", seen.lived);
                }
            }
        }
        assert!(is_short || lived >= 1, "nobody lived through a short fault");
        // Many holds are shorter than what is left of their ttl, and end well before it.
        assert!(is_short || lost_to_long >= 1, "no long fault cost a lease");
    }
}

#[test]
#[ignore = "a campaign of minutes: `cargo xtask test campaigns`"]
fn no_two_jobs_of_one_name_overlap_whatever_is_done_to_server_and_link() {
    Campaign::new(&Redis::start()).run();
}
