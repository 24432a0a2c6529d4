//! What campaigns on PostgreSQL do to the server and to the way to it, in either mode.
//!
//! Leases in rows outlast everything that is shorter than the ttl, a failover to a standby that has every commit included.
//! Those that are locks end with their sessions: when an operator ends one, the server starts again or another one takes over,
//! the holder is told, and the name waits until the time that the holder counted on. So nothing overlaps in either mode, and no
//! fence is needed.

use std::sync::Mutex;

use fastrand::Rng;
use leasehold_testkit::boot_now;
use leasehold_testkit::postgres::{PostgresOptions, PostgresServer};
use leasehold_testkit::proxy::{Framing, Proxy};

use crate::campaign::silence::Silence;
use crate::campaign::{Campaign, Meetings, Mode, Outcome, Store, StoreFault};

/// What is done to the server and to the way to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sabotage {
    Silent(Silence),
    /// An operator ends every session of leasehold's.
    Terminate,
    /// Killed, and started again with its data.
    Restart,
    /// Killed for good, and a standby that has every commit is promoted.
    Failover,
}

use Sabotage::{Failover, Restart, Silent, Terminate};
use Silence::{LongCut, LongFreeze, ShortCut, ShortFreeze};

/// Each block, in an order that the seed shuffles.
const BLOCK: &[Sabotage] = &[
    Silent(ShortCut),
    Silent(ShortCut),
    Silent(ShortFreeze),
    Silent(ShortFreeze),
    Terminate,
    Terminate,
    Terminate,
    Restart,
    Restart,
    Failover,
    Failover,
    Silent(LongCut),
    Silent(LongFreeze),
];
/// All of them.
const EACH: [Sabotage; 7] = [
    Silent(ShortCut),
    Silent(LongCut),
    Silent(ShortFreeze),
    Silent(LongFreeze),
    Terminate,
    Restart,
    Failover,
];

impl Sabotage {
    /// One name for all reports.
    const fn name(self) -> &'static str {
        match self {
            Silent(silence) => silence.name(),
            Terminate => "sessions ended by an operator",
            Restart => "server killed and started again",
            Failover => "server killed and its standby promoted",
        }
    }

    fn is_long(self) -> bool {
        matches!(self, Silent(silence) if silence.is_long())
    }
}

/// Above the stock limit: each of twelve contenders has a few connections, and those of killed ones linger behind a cut link.
fn options() -> PostgresOptions {
    PostgresOptions::new().set("max_connections", "200")
}

/// A standby without which `server` answers no commit any more.
fn standby_of(server: &PostgresServer) -> PostgresServer {
    let standby = options().standby_of(server).start().expect("a standby");
    server.wait_for_standby_at_commit();
    standby
}

/// A server behind a proxy, both sabotaged.
pub(crate) struct Postgres {
    /// The primary.
    server: Mutex<PostgresServer>,
    link: Proxy,
    mode: &'static str,
}

impl Postgres {
    /// For leases in rows, or in locks with `advisory`.
    pub(crate) fn start(mode: &'static str) -> Self {
        let server = options().start().expect("apt-get install postgresql");
        let link = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
        let postgres = Postgres { server: Mutex::new(server), link, mode };
        // Once for all: the first contenders would wait for each other's tables, into the first sabotage.
        let mut init = crate::campaign::leasehold();
        let made = init.args(["init", "--store", &postgres.url()]).status().expect("the program starts");
        assert!(made.success(), "the tables are made: {made}");
        postgres
    }

    /// Whether a lease ends with its session.
    fn ends_sessions(&self, what: Sabotage) -> bool {
        self.mode == "advisory" && matches!(what, Terminate | Restart | Failover)
    }

    fn carry_out(&self, what: Sabotage, rng: &mut Rng) -> StoreFault {
        let mut server = self.server.lock().expect("no sabotage panics with it");
        let standby = (what == Failover).then(|| standby_of(&server));
        let from = boot_now();
        match what {
            Silent(silence) => {
                let freeze = |still| if still { server.freeze() } else { server.thaw() };
                silence.keep(&self.link, freeze, rng);
            }
            Terminate => _ = server.terminate("application_name LIKE 'leasehold%'"),
            Restart => server.restart().expect("it starts again"),
            Failover => {
                server.kill();
                *server = standby.expect("made before");
                server.promote();
                self.link.retarget(server.addr());
            }
        }
        let to = boot_now();
        // A busy machine may take its time over what is short.
        let is_long = what.is_long() || StoreFault::is_too_long(from, to);
        StoreFault {
            what: what.name(),
            from,
            to,
            backoff: std::time::Duration::ZERO,
            ends_leases: is_long || self.ends_sessions(what),
            // Whoever connects in the moment of a termination is refused once, as by a server that is away.
            is_down: true,
            forgets: false,
        }
    }
}

impl Store for Postgres {
    fn url(&self) -> String {
        format!("postgres://postgres@127.0.0.1:{}/postgres?mode={}", self.link.port(), self.mode)
    }

    fn names(&self) -> usize {
        4
    }

    fn modes(&self) -> &'static [Mode] {
        if self.mode == "advisory" { &[Mode::Permit] } else { &[Mode::Shared, Mode::Permit] }
    }

    fn disturb(&self, campaign: &Campaign<'_>) {
        campaign.sabotage(&EACH, BLOCK, (60, 130), |what, rng| self.carry_out(what, rng));
    }

    fn assert_dangers(&self, outcome: &Outcome) {
        let (mut lost, mut lived) = (0, 0);
        for what in EACH {
            let seen = match what {
                Silent(silence) => silence.met(outcome),
                // A hold may end before its holder is told that the session has: only a ttl tells for certain.
                what => Meetings::of(outcome, what.name()),
            };
            assert!(outcome.is_short || seen.met >= 3, "{what:?} met {} holders", seen.met);
            if what.is_long() || self.ends_sessions(what) {
                lost += seen.lost;
            } else {
                lived += seen.lived;
                assert!(outcome.is_short || seen.lived >= 1, "nobody lived through {what:?}");
            }
        }
        assert!(outcome.is_short || lived >= 1, "nobody lived through a short fault");
        // Many holds are shorter than what is left of their ttl, and end well before it.
        assert!(outcome.is_short || lost >= 1, "no fault cost a lease");
    }
}

/// What a `long/rounds_postgres*.rs` consists of: the campaign in one of the modes.
macro_rules! rounds {
    ($mode:literal) => {
        #[test]
        #[ignore = "a campaign of minutes: `cargo xtask test campaigns`"]
        fn no_two_jobs_of_one_name_overlap_whatever_is_done_to_the_server() {
            $crate::campaign::Campaign::new(&$crate::sabotage::Postgres::start($mode)).run();
        }
    };
}
