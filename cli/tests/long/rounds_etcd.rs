//! Many runs of the program contend for a few names on one etcd server. They are killed and frozen, and so is the server; the
//! way to it is cut for less and for more than the ttl; and it is started again with its data, without, and with those of a
//! copy.
//!
//! A server whose data were lost may grant a name whose holder has not been told yet: until that holder's next renewal the
//! fence at the resource is what excludes it. Everything else overlaps nowhere, and tokens rise over all of it.

#![cfg(feature = "etcd")]

use std::time::Duration;

use fastrand::Rng;
use leasehold_testkit::boot_now;
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::proxy::{Framing, Proxy};

use crate::campaign::{Campaign, Meetings, Outcome, Store, StoreFault, TTL};

/// How old a copy has to be for tokens to rise over it, as the store's page has it.
const COPY_AGE: Duration = Duration::from_millis(5_500);

/// What is done to the single server and to the way to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sabotage {
    ShortCut,
    LongCut,
    LongFreeze,
    Restart,
    Wipe,
    Restore,
}

use Sabotage::{LongCut, LongFreeze, Restart, Restore, ShortCut, Wipe};

/// Each block, in an order that the seed shuffles.
const EACH: [Sabotage; 6] = [ShortCut, LongCut, LongFreeze, Restart, Wipe, Restore];

impl Sabotage {
    /// One name for all reports.
    const fn name(self) -> &'static str {
        match self {
            ShortCut => "cut shorter than the ttl",
            LongCut => "cut longer than the ttl",
            LongFreeze => "server frozen for more than the ttl",
            Restart => "restart",
            Wipe => "wipe",
            Restore => "restored copy",
        }
    }

    fn carry_out(self, server: &EtcdServer, link: &Proxy, rng: &mut Rng) -> StoreFault {
        if self == Restore {
            server.copy();
            // The campaign goes on meanwhile: its grants are what the copy does not have.
            std::thread::sleep(COPY_AGE);
        }
        let from = boot_now();
        match self {
            ShortCut | LongCut => {
                link.black_hole();
                let percent = if self == LongCut { 130..=170 } else { 10..=22 };
                std::thread::sleep(TTL * rng.u32(percent) / 100);
                link.heal();
            }
            LongFreeze => {
                server.freeze();
                std::thread::sleep(TTL * rng.u32(130..=170) / 100);
                server.thaw();
            }
            Restart => server.restart().expect("restarted"),
            Wipe => server.restart_empty().expect("restarted"),
            Restore => server.restart_from_copy().expect("restarted"),
        }
        let forgets = matches!(self, Wipe | Restore);
        let to = boot_now();
        // A server that starts elects itself first, which takes most of a ttl; and a busy machine may take its time over
        // what is short.
        let ends_leases = self != ShortCut || StoreFault::is_too_long(from, to);
        StoreFault {
            what: self.name(),
            from,
            to,
            backoff: Duration::ZERO,
            ends_leases,
            is_down: true,
            forgets,
        }
    }
}

/// A server behind a proxy, both sabotaged.
struct Single {
    server: EtcdServer,
    link: Proxy,
}

impl Single {
    fn start() -> Self {
        let server = EtcdServer::plain().expect("apt-get install etcd-server etcd-client");
        let link = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
        Single { server, link }
    }
}

impl Store for Single {
    fn url(&self) -> String {
        format!("etcd://{}/campaign", self.link.addr())
    }

    fn names(&self) -> usize {
        6
    }

    fn is_fenced(&self) -> bool {
        true
    }

    fn disturb(&self, campaign: &Campaign<'_>) {
        campaign.sabotage(&EACH, &EACH, (80, 150), |what, rng| what.carry_out(&self.server, &self.link, rng));
    }

    fn assert_dangers(&self, outcome: &Outcome) {
        // In a short campaign chance decides which of them meets somebody.
        let mut met = 0;
        println!("  {} late writes after a loss of data, all refused by the fence", outcome.refused);
        let mut lost = 0;
        for what in EACH {
            let seen = Meetings::of(outcome, what.name());
            assert!(outcome.is_short || seen.met >= 3, "{what:?} met {} holders", seen.met);
            met += seen.met;
            match what {
                LongCut | LongFreeze => assert_eq!(seen.lived, 0, "a lease was held through {what:?}"),
                ShortCut => assert!(outcome.is_short || seen.lived >= 1, "nobody lived through {what:?}"),
                // Short holds may end before their holder is told.
                Wipe | Restore => {
                    assert!(outcome.is_short || seen.lost >= 1, "{what:?} cost no lease");
                }
                Restart => {}
            }
            lost += seen.lost;
        }
        // Many holds are shorter than what is left of their ttl, and end well before it.
        assert!(outcome.is_short || lost >= 1, "nothing cost a lease");
        assert!(met > 0, "nothing met a holder");
    }
}

#[test]
#[ignore = "a campaign of minutes: `cargo xtask test campaigns`"]
fn no_two_jobs_of_one_name_overlap_whatever_is_done_to_server_and_link() {
    Campaign::new(&Single::start()).run();
}
