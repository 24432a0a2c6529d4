//! Campaigns on the clustered set-ups that the ordinary test run leaves out: Redis with Sentinels, and Redis Cluster.
//! `cargo xtask test failovers` runs them one at a time.

#![cfg(feature = "redis")]

use std::time::Duration;

use leasehold_testkit::redis::{Keep, Persistence, RedisCluster, RedisOptions, RedisSentinels, RedisServer};
use leasehold_testkit::{boot_now, eventually};

use crate::campaign::{Campaign, Meetings, Outcome, Store, StoreFault, TTL};

/// A primary that is silent for so long is replaced.
const DOWN_AFTER: Duration = Duration::from_secs(1);
/// An election may have to be repeated.
const ELECTED_WITHIN: Duration = Duration::from_secs(60);
/// Between two faults, in percent of the ttl. A failover takes several ttls, and most rounds should find a store.
const PAUSE: (u32, u32) = (300, 500);
const NAMES: usize = 6;

const KILLED: &str = "primary killed";
const FROZEN: &str = "primary frozen until it was replaced";
const LAGGING: &str = "planned failover to a replica that lags";
const SWITCHED: &str = "manual failover";
const MOVED: &str = "slot moved";
const WITH_SENTINELS: [&str; 3] = [KILLED, FROZEN, LAGGING];
const IN_A_CLUSTER: [&str; 4] = [KILLED, FROZEN, SWITCHED, MOVED];

fn options() -> RedisOptions {
    RedisOptions::new().persistence(Persistence::AppendAlways)
}

fn wait_promoted(replica: &RedisServer) {
    let is_primary = || (replica.info("replication").get("role")? == "master").then_some(());
    eventually(ELECTED_WITHIN, "the replica is promoted", is_primary);
}

/// Kills or freezes a primary, and brings it back when `replaced` has returned.
fn take_down(primary: &RedisServer, what: &str, replaced: impl FnOnce()) {
    if what == FROZEN {
        primary.freeze();
        replaced();
        primary.thaw();
    } else {
        primary.kill();
        replaced();
        primary.restart(Keep::Data).expect("restarted");
    }
}

fn assert_holders_were_met(outcome: &Outcome, faults: &[&str]) {
    let met: Vec<usize> = faults.iter().map(|what| Meetings::of(outcome, what).met).collect();
    assert!(met.iter().any(|met| *met > 0), "nothing met a holder");
    assert!(outcome.is_short || met.iter().all(|met| *met >= 3), "{faults:?} met {met:?} holders");
}

/// Replication is asynchronous, and a killed primary takes its last grants with it. Jobs may overlap only while an old primary
/// still accepts writes, and the fence has to refuse them then.
impl Store for RedisSentinels {
    /// Without the Sentinel that leads the planned failovers. Clients that know it pause their writes,
    /// and the old primary would get none.
    fn url(&self) -> String {
        RedisSentinels::url(self).replace(&format!("{},", self.addrs()[0]), "")
    }

    fn names(&self) -> usize {
        NAMES
    }

    fn is_fenced(&self) -> bool {
        true
    }

    fn disturb(&self, campaign: &Campaign<'_>) {
        let fail_over = |what: &'static str| {
            let old = self.primary();
            let replica =
                self.servers().iter().find(|server| server.port() != old.port()).expect("a replica");
            if what != FROZEN {
                // It cannot log in again, so every lease that it knows expires.
                replica.must(["CONFIG", "SET", "masterauth", "wrong"]);
                replica.must(["CLIENT", "KILL", "TYPE", "master"]);
                std::thread::sleep(TTL);
            }
            let from = boot_now();
            if what == LAGGING {
                self.fail_over();
            } else {
                take_down(old, what, || assert_eq!(self.primary().port(), replica.port()));
            }
            replica.must(["CONFIG", "SET", "masterauth", ""]);
            // Until then there are two primaries.
            old.wait_linked();
            StoreFault {
                what,
                from,
                to: boot_now(),
                backoff: Duration::ZERO,
                ends_leases: true,
                is_down: true,
                forgets: what != KILLED,
            }
        };
        campaign.sabotage(&WITH_SENTINELS, &WITH_SENTINELS, PAUSE, |what, _| fail_over(what));
    }

    fn assert_dangers(&self, outcome: &Outcome) {
        assert_holders_were_met(outcome, &WITH_SENTINELS);
        println!("  {} late writes, all refused by the fence", outcome.refused);
    }
}

/// Every grant and renewal waits for the replica: nothing may overlap, and there is no fence.
impl Store for RedisCluster {
    fn url(&self) -> String {
        format!("{}?wait_replicas=1", RedisCluster::url(self))
    }

    fn names(&self) -> usize {
        NAMES
    }

    fn disturb(&self, campaign: &Campaign<'_>) {
        campaign.sabotage(&IN_A_CLUSTER, &IN_A_CLUSTER, PAUSE, |what, rng| {
            let tag = format!("{{name-{}}}", rng.usize(..NAMES));
            let old = self.primary_of(&tag);
            let replica = self.replica_of(old);
            let from = boot_now();
            match what {
                MOVED => _ = self.move_slot_of(&tag),
                SWITCHED => _ = replica.must(["CLUSTER", "FAILOVER"]),
                _ => take_down(old, what, || wait_promoted(replica)),
            }
            if what != MOVED {
                old.wait_linked();
            }
            let to = boot_now();
            let ends_leases = StoreFault::is_too_long(from, to);
            StoreFault { what, from, to, backoff: Duration::ZERO, ends_leases, is_down: true, forgets: false }
        });
    }

    fn assert_dangers(&self, outcome: &Outcome) {
        assert_holders_were_met(outcome, &IN_A_CLUSTER);
    }
}

#[test]
#[ignore = "a campaign of minutes: `cargo xtask test failovers`"]
fn with_sentinels_jobs_overlap_only_beside_an_old_primary() {
    Campaign::new(&RedisSentinels::start(&options(), 1, DOWN_AFTER).expect("servers")).run();
}

#[test]
#[ignore = "a campaign of minutes: `cargo xtask test failovers`"]
fn no_two_jobs_overlap_in_a_cluster_that_waits_for_replicas() {
    Campaign::new(&RedisCluster::start(&options(), 3, DOWN_AFTER).expect("servers")).run();
}
