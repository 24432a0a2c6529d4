//! Campaigns on the clustered set-ups with all their faults in random order: partitions, lost packets, restarts, lost data,
//! full disks.
//!
//! Jobs overlap only where a store has forgotten its leases, and there the fence refuses the late write.
//! `cargo xtask test partitions` runs them.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use fastrand::Rng;
use leasehold_testkit::network::{Network, Packets};
use leasehold_testkit::{boot_now, needs};

use crate::campaign::{Campaign, Meetings, Outcome, Store, StoreFault, TTL};
use crate::clusters::{self, COPY_AGE, Damage, Expected, Fault, Setup};

struct Partitioned<'a, S> {
    setup: S,
    network: &'a Network,
    /// Grants that ended while a leader was cut off and replaced.
    granted_by_majority: AtomicUsize,
}

impl<'a, S: Setup> Partitioned<'a, S> {
    fn run(network: &'a Network) {
        let granted_by_majority = AtomicUsize::new(0);
        Campaign::new(&Partitioned { setup: S::launch(), network, granted_by_majority }).run();
    }

    fn carry_out(&self, what: Fault, campaign: &Campaign<'_>, rng: &mut Rng) -> StoreFault {
        if what == Fault::Servers(Damage::RolledBack) {
            self.setup.checkpoint();
            std::thread::sleep(COPY_AGE);
        }
        let lasting = TTL * rng.u32(130..=170) / 100;
        let from = boot_now();
        let hit = what.strike(&self.setup, self.network, || match what {
            Fault::LeaderIsolated => {
                let before = campaign.granted();
                // The old leader's grants expire in the first half. Its holders must be gone by then.
                std::thread::sleep(lasting * 2);
                self.granted_by_majority.fetch_add(campaign.granted() - before, Ordering::Relaxed);
            }
            Fault::Clients(Packets::Reset) => std::thread::sleep(TTL / 5),
            _ => std::thread::sleep(lasting),
        });
        assert!(hit != Some(0) || campaign.is_over(), "{what:?} hit no packet");
        recorded(what, from, boot_now(), lasting)
    }
}

/// What a fault excuses that took from `from` to `to`, and cut connections for `lasting` if it drops packets.
fn recorded(what: Fault, from: Duration, to: Duration, lasting: Duration) -> StoreFault {
    let ends_leases = match what {
        // Here it is shorter than a ttl.
        Fault::Clients(Packets::Reset) => StoreFault::is_too_long(from, to),
        _ => what.expected() != Expected::Kept,
    };
    // TCP doubles its pauses: a connection stays silent for up to as long again as its packets were dropped.
    let backoff = match what {
        Fault::Servers(_) | Fault::Clients(Packets::Reset | Packets::NewRefused) => Duration::ZERO,
        _ => lasting,
    };
    let forgets = what.expected() == Expected::Forgotten;
    StoreFault { what: what.name(), from, to, backoff, ends_leases, is_down: true, forgets }
}

#[test]
fn faults_that_a_lease_must_survive_excuse_no_loss() {
    let excuses =
        |what, lasting| recorded(what, TTL, TTL + lasting, lasting).may_end(Duration::ZERO, TTL, TTL * 2);
    for what in [
        Fault::Clients(Packets::NewRefused),
        Fault::Servers(Damage::Maintained),
        Fault::Servers(Damage::Full),
    ] {
        assert!(!excuses(what, TTL * 2), "{what:?}");
    }
    for what in
        [Fault::Clients(Packets::Dropped), Fault::Clients(Packets::Reset), Fault::Servers(Damage::Wiped)]
    {
        assert!(excuses(what, TTL * 2), "{what:?}");
    }
    assert!(!excuses(Fault::Clients(Packets::Reset), TTL / 5));
}

impl<S: Setup> Store for Partitioned<'_, S> {
    fn url(&self) -> String {
        self.setup.url()
    }

    fn names(&self) -> usize {
        6
    }

    /// A block takes two minutes.
    fn blocks(&self) -> usize {
        2
    }

    fn is_fenced(&self) -> bool {
        true
    }

    fn ends_read_locks(&self, fault: &StoreFault) -> bool {
        fault.what == Fault::Servers(Damage::Full).name() && S::READER_WHEN_FULL == Expected::Lost
    }

    fn disturb(&self, campaign: &Campaign<'_>) {
        let all = Fault::mixed::<S>();
        campaign.sabotage(&all, &all, (180, 250), |what, rng| self.carry_out(what, campaign, rng));
    }

    fn assert_dangers(&self, outcome: &Outcome) {
        let seen: Vec<_> =
            Fault::mixed::<S>().iter().map(|what| Meetings::of(outcome, what.name())).collect();
        assert!(seen.iter().any(|seen| seen.met > 0), "nothing met a holder");
        assert!(outcome.is_short || seen.iter().all(|seen| seen.met > 0), "{seen:?}");
        assert!(outcome.is_short || seen.iter().any(|seen| seen.lost > 0), "no fault cost a lease");
        println!("  {} late writes after a loss of data, all refused by the fence", outcome.refused);
        let granted = self.granted_by_majority.load(Ordering::Relaxed);
        println!("  {granted} jobs ended while a replaced leader was cut off");
        assert!(outcome.is_short || !S::HAS_MAJORITY || granted >= 10, "the majority stood still");
    }
}

#[cfg(feature = "etcd")]
#[test]
#[ignore = "a campaign of minutes: `cargo xtask test partitions`"]
fn no_two_jobs_overlap_on_three_members() {
    needs!(Root);
    Network::private(|network| Partitioned::<leasehold_testkit::etcd::EtcdCluster>::run(network));
}

#[cfg(feature = "zk")]
#[test]
#[ignore = "a campaign of minutes: `cargo xtask test partitions`"]
fn no_two_jobs_overlap_on_an_ensemble() {
    needs!(Root);
    Network::private(|network| Partitioned::<leasehold_testkit::zk::ZkEnsemble>::run(network));
}

#[cfg(feature = "redis")]
#[test]
#[ignore = "a campaign of minutes: `cargo xtask test partitions`"]
fn no_two_jobs_overlap_with_sentinels() {
    needs!(Root);
    Network::private(|network| Partitioned::<leasehold_testkit::redis::RedisSentinels>::run(network));
}

#[cfg(feature = "redis")]
#[test]
#[ignore = "a campaign of minutes: `cargo xtask test partitions`"]
fn no_two_jobs_overlap_in_a_cluster() {
    needs!(Root);
    Network::private(|network| Partitioned::<leasehold_testkit::redis::RedisCluster>::run(network));
}

#[cfg(feature = "postgres")]
#[test]
#[ignore = "a campaign of minutes: `cargo xtask test partitions`"]
fn no_two_jobs_overlap_behind_a_pooler() {
    needs!(Root);
    Network::private(|network| Partitioned::<clusters::postgres::Pooled>::run(network));
}
