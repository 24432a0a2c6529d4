//! Many runs of the program contend for a few names on an ensemble of three ZooKeeper servers. They are killed and frozen,
//! and so are the leader and a follower; the way to all members is cut for less and for more than the ttl, and until the
//! sessions of all who hold have expired; and the whole ensemble is started again with its data.
//!
//! Nothing is excused but that a long fault ends leases: no two jobs of one name overlap, whatever is done, and no fence is
//! needed.

#![cfg(feature = "zk")]

use std::time::Duration;

use fastrand::Rng;
use leasehold_testkit::proxy::{Framing, Proxy};
use leasehold_testkit::zk::{ZkEnsemble, ZkOptions, ZkServer};
use leasehold_testkit::{boot_now, eventually};

use crate::campaign::{Campaign, Meetings, Outcome, Store, StoreFault, TTL};

/// What is done to the servers and to the way to them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sabotage {
    /// Every connection ends at once; the next ones stand.
    Reset,
    ShortCut,
    /// Nobody is renewed in time, and most sessions live on.
    LongCut,
    /// The servers end the sessions of all who hold.
    Expire,
    /// The leader is killed and started again: another one leads.
    MoveLeader,
    FreezeLeader,
    /// Whoever is connected to it has to find another member.
    FreezeFollower,
    Restart,
}

use Sabotage::{Expire, FreezeFollower, FreezeLeader, LongCut, MoveLeader, Reset, Restart, ShortCut};

/// Each block, in an order that the seed shuffles.
const BLOCK: &[Sabotage] = &[
    Reset,
    Reset,
    ShortCut,
    ShortCut,
    MoveLeader,
    MoveLeader,
    MoveLeader,
    FreezeLeader,
    FreezeFollower,
    LongCut,
    Expire,
    Restart,
];
/// All of them.
const EACH: [Sabotage; 8] =
    [Reset, ShortCut, LongCut, Expire, MoveLeader, FreezeLeader, FreezeFollower, Restart];

/// A session of the campaign: its ttl, two fifths of it for the longest silence of its client, and a tick. The servers end
/// it up to two ticks late.
fn expired_after() -> Duration {
    TTL * 7 / 5 + ZkOptions::TICK * 3
}

/// How many nodes of holders and waiters there are; none while the server serves nobody. Other ephemeral nodes do not
/// count: a program that is just connecting has some in a session that lasts far longer.
fn places(server: &ZkServer) -> Option<usize> {
    let answer = server.ask("dump").ok()?;
    let (_, nodes) = answer.split_once("Sessions with Ephemerals")?;
    Some(nodes.matches("/lease/name-").count())
}

impl Sabotage {
    /// One name for all reports.
    const fn name(self) -> &'static str {
        match self {
            Reset => "connections reset",
            ShortCut => "cut shorter than the ttl",
            LongCut => "cut longer than the ttl",
            Expire => "cut until sessions had expired",
            MoveLeader => "leader killed, another one leads",
            FreezeLeader => "leader frozen for more than the ttl",
            FreezeFollower => "follower frozen for more than the ttl",
            Restart => "all servers killed and started again",
        }
    }

    fn carry_out(self, ensemble: &Ensemble, rng: &mut Rng) -> StoreFault {
        let Ensemble { servers, links } = ensemble;
        let from = boot_now();
        let mut to = None;
        match self {
            Reset => links.iter().for_each(|link| _ = link.reset()),
            ShortCut | LongCut => {
                links.iter().for_each(Proxy::black_hole);
                // A renewal is due when two thirds of a lease are left: a short fault leaves room for a late one.
                let percent = if self == LongCut { 130..=170 } else { 10..=22 };
                std::thread::sleep(TTL * rng.u32(percent) / 100);
                links.iter().for_each(Proxy::heal);
            }
            Expire => {
                let leader = &servers.servers()[servers.leader()];
                let before = eventually(TTL * 5, "a leader serves", || places(leader));
                println!("  {before} nodes of holders and waiters before their sessions expire");
                links.iter().for_each(Proxy::black_hole);
                std::thread::sleep(expired_after());
                // A busy machine is late.
                eventually(TTL * 5, "sessions expire that nobody hears of", || {
                    places(leader).filter(|left| left * 2 <= before)
                });
                links.iter().for_each(Proxy::heal);
            }
            MoveLeader => {
                let leader = servers.leader();
                servers.servers()[leader].kill();
                servers.leader_instead_of(leader);
                // The others go on without it.
                to = Some(boot_now());
                servers.servers()[leader].restart().expect("started again");
            }
            FreezeLeader | FreezeFollower => {
                let at = if self == FreezeLeader { servers.leader() } else { servers.follower() };
                let member = &servers.servers()[at];
                member.freeze();
                std::thread::sleep(TTL * rng.u32(130..=170) / 100);
                member.thaw();
            }
            Restart => servers.restart().expect("started again"),
        }
        let to = to.unwrap_or_else(boot_now);
        let ends_leases = StoreFault::is_too_long(from, to);
        StoreFault {
            what: self.name(),
            from,
            to,
            backoff: Duration::ZERO,
            ends_leases,
            is_down: self != Reset,
            forgets: false,
        }
    }
}

/// Three servers, each behind a proxy.
struct Ensemble {
    servers: ZkEnsemble,
    links: Vec<Proxy>,
}

impl Ensemble {
    fn start() -> Self {
        // A member that lags on a busy machine is not given up at once, and a leader that is frozen is before its lease ends.
        let servers = ZkOptions::new().sync_limit(15).start_ensemble();
        let servers = servers.expect("apt-get install zookeeper libslf4j-java default-jre-headless");
        let link = |addr| Proxy::start(addr, Framing::Reads).expect("a proxy");
        Ensemble { links: servers.addrs().into_iter().map(link).collect(), servers }
    }
}

impl Store for Ensemble {
    fn url(&self) -> String {
        let hosts: Vec<String> = self.links.iter().map(|link| link.addr().to_string()).collect();
        let tick = ZkOptions::TICK.as_millis();
        // Making a store takes several answers: whoever begins shortly before a cut goes on after it.
        format!("zk://{}/campaign?tick={tick}ms&connect_timeout=10s", hosts.join(","))
    }

    fn names(&self) -> usize {
        4
    }

    /// One sabotage after another; each kind three times, or once in a short campaign.
    fn disturb(&self, campaign: &Campaign<'_>) {
        let mut rng = Rng::with_seed(campaign.seed ^ 0x5EED);
        let (block, blocks) = if campaign.is_short() { (&EACH[..], 1) } else { (BLOCK, 3) };
        for n in 0.. {
            if n == blocks {
                campaign.has_seen_enough();
            }
            let mut block = block.to_vec();
            rng.shuffle(&mut block);
            for what in block {
                // Time for grants, and for holders to get over the one before.
                let until = boot_now() + TTL * rng.u32(80..=150) / 100;
                while boot_now() < until {
                    if campaign.is_over() {
                        return;
                    }
                    std::thread::sleep(Duration::from_millis(10));
                }
                campaign.note(what.carry_out(self, &mut rng));
            }
        }
    }

    fn assert_dangers(&self, outcome: &Outcome) {
        // In a short campaign chance decides which of them meets somebody.
        let mut met = 0;
        let (mut lost, mut lived) = (0, 0);
        for what in EACH {
            let seen = Meetings::of(outcome, what.name());
            assert!(outcome.is_short || seen.met >= 3, "{what:?} met {} holders", seen.met);
            met += seen.met;
            if matches!(what, LongCut | Expire) {
                assert_eq!(seen.lived, 0, "a lease was held through {what:?}");
            }
            lost += seen.lost;
            lived += seen.lived;
        }
        assert!(lived >= 1, "nobody lived through anything");
        assert!(outcome.is_short || lost >= 1, "nothing cost a lease");
        assert!(met > 0, "nothing met a holder");
    }
}

#[test]
#[ignore = "a campaign of minutes: `cargo xtask test campaigns`"]
fn no_two_jobs_of_one_name_overlap_whatever_is_done_to_the_ensemble() {
    Campaign::new(&Ensemble::start()).run();
}
