//! Campaigns on the clustered set-ups while the network fails: a leader or a follower is cut off from the other servers and
//! still answers clients; clients are cut off, lose replies or some packets, and have their connections reset.
//!
//! Every set-up here acknowledges a grant only when it would survive a failover: nothing overlaps, and no fence is needed.
//! `cargo xtask test partitions` runs them.

mod campaign;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use campaign::{Campaign, Meetings, Outcome, Store, StoreFault, TTL, job};
use fastrand::Rng;
use leasehold_testkit::network::{Network, Packets};
use leasehold_testkit::{boot_now, eventually, needs};

/// Not a test of its own: what the jobs of the campaign do.
#[test]
fn job() {
    job::play();
}

/// An election may have to be repeated.
const ELECTED_WITHIN: Duration = Duration::from_secs(60);

/// Servers that keep leases together, each known by its pid.
trait Setup: Sync {
    /// Whether the others grant names while the leader is cut off.
    const HAS_MAJORITY: bool;

    fn url(&self) -> String;
    fn servers(&self) -> Vec<i32>;
    fn leader(&self) -> i32;
    fn follower(&self) -> i32;
    /// Returns when the others have done what they do without `leader`.
    fn wait_replaced(&self, leader: i32);
    /// Returns when `member` has caught up, so that the next fault finds a whole set-up.
    fn wait_rejoined(&self, _member: i32) {}
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    LeaderIsolated,
    FollowerIsolated,
    Clients(Packets),
}

use Fault::{Clients, FollowerIsolated, LeaderIsolated};

const FAULTS: [Fault; 6] = [
    LeaderIsolated,
    FollowerIsolated,
    Clients(Packets::Dropped),
    Clients(Packets::RepliesDropped),
    Clients(Packets::Lossy(20)),
    Clients(Packets::Reset),
];

impl Fault {
    const fn name(self) -> &'static str {
        match self {
            LeaderIsolated => "leader cut off from the other servers",
            FollowerIsolated => "follower cut off from the other servers",
            Clients(Packets::Dropped) => "clients cut off",
            Clients(Packets::RepliesDropped) => "replies dropped",
            Clients(Packets::Lossy(_)) => "a fifth of all packets dropped",
            Clients(Packets::Reset) => "connections reset",
        }
    }
}

struct Partitioned<'a, S> {
    setup: S,
    network: &'a Network,
    /// Grants that ended while a leader was cut off and replaced.
    granted_by_majority: AtomicUsize,
}

impl<'a, S: Setup> Partitioned<'a, S> {
    fn run(setup: S, network: &'a Network) {
        Campaign::new(&Partitioned { setup, network, granted_by_majority: AtomicUsize::new(0) }).run();
    }

    fn carry_out(&self, what: Fault, campaign: &Campaign<'_>, rng: &mut Rng) -> StoreFault {
        let Partitioned { setup, network, .. } = self;
        let (servers, leader, follower) = (setup.servers(), setup.leader(), setup.follower());
        let lasting = TTL * rng.u32(130..=170) / 100;
        let from = boot_now();
        match what {
            LeaderIsolated => {
                network.isolate(leader, &servers);
                setup.wait_replaced(leader);
                let before = campaign.granted();
                // The old leader's grants expire in the first half. Its holders must be gone by then.
                std::thread::sleep(lasting * 2);
                self.granted_by_majority.fetch_add(campaign.granted() - before, Ordering::Relaxed);
            }
            FollowerIsolated => {
                network.isolate(follower, &servers);
                std::thread::sleep(lasting);
            }
            Clients(packets) => {
                network.disturb_clients(&servers, packets);
                std::thread::sleep(if packets == Packets::Reset { TTL / 5 } else { lasting });
            }
        }
        let hit = network.heal();
        assert!(hit > 0 || campaign.is_over(), "{what:?} hit no packet");
        match what {
            LeaderIsolated => setup.wait_rejoined(leader),
            FollowerIsolated => setup.wait_rejoined(follower),
            Clients(_) => {}
        }
        // TCP doubles its pauses: a connection stays silent for up to as long again as it was cut.
        let to = boot_now() + lasting;
        StoreFault { what: what.name(), from, to, ends_leases: true, is_down: true, forgets: false }
    }
}

impl<S: Setup> Store for Partitioned<'_, S> {
    fn url(&self) -> String {
        self.setup.url()
    }

    fn names(&self) -> usize {
        6
    }

    fn disturb(&self, campaign: &Campaign<'_>) {
        campaign.sabotage(&FAULTS, &FAULTS, (250, 350), |what, rng| self.carry_out(what, campaign, rng));
    }

    fn assert_dangers(&self, outcome: &Outcome) {
        let seen = FAULTS.map(|what| Meetings::of(outcome, what.name()));
        assert!(seen.iter().any(|seen| seen.met > 0), "nothing met a holder");
        assert!(outcome.is_short || seen.iter().all(|seen| seen.met >= 3), "{seen:?}");
        assert!(outcome.is_short || seen.iter().any(|seen| seen.lost > 0), "no fault cost a lease");
        let granted = self.granted_by_majority.load(Ordering::Relaxed);
        println!("  {granted} jobs ended while a replaced leader was cut off");
        assert!(outcome.is_short || !S::HAS_MAJORITY || granted >= 10, "the majority stood still");
    }
}

#[cfg(any(feature = "etcd", feature = "zk"))]
fn hosts(addrs: Vec<std::net::SocketAddr>) -> String {
    addrs.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

#[cfg(feature = "etcd")]
mod etcd {
    use leasehold_testkit::etcd::{EtcdCluster, EtcdOptions, EtcdServer};

    use super::*;

    impl Setup for EtcdCluster {
        const HAS_MAJORITY: bool = true;

        fn url(&self) -> String {
            format!("etcd://{}/campaign", hosts(self.addrs()))
        }

        fn servers(&self) -> Vec<i32> {
            self.members().iter().filter_map(EtcdServer::pid).collect()
        }

        fn leader(&self) -> i32 {
            self.servers()[EtcdCluster::leader(self)]
        }

        fn follower(&self) -> i32 {
            self.servers()[EtcdCluster::follower(self)]
        }

        fn wait_replaced(&self, leader: i32) {
            eventually(ELECTED_WITHIN, "another member leads", || {
                (Setup::leader(self) != leader).then_some(())
            });
        }
    }

    #[test]
    #[ignore = "a campaign of minutes: `cargo xtask test partitions`"]
    fn no_two_jobs_overlap_on_three_members() {
        needs!(Root);
        Network::private(|network| {
            Partitioned::run(EtcdCluster::start(&EtcdOptions::new()).expect("servers"), network);
        });
    }
}

#[cfg(feature = "zk")]
mod zk {
    use leasehold_testkit::zk::{ZkEnsemble, ZkOptions, ZkServer};

    use super::*;

    fn at(ensemble: &ZkEnsemble, pid: i32) -> usize {
        ensemble.servers().iter().position(|server| server.pid() == Some(pid)).expect("a member")
    }

    impl Setup for ZkEnsemble {
        const HAS_MAJORITY: bool = true;

        fn url(&self) -> String {
            let tick = ZkOptions::TICK.as_millis();
            format!("zk://{}/campaign?tick={tick}ms&connect_timeout=10s", hosts(self.addrs()))
        }

        fn servers(&self) -> Vec<i32> {
            ZkEnsemble::servers(self).iter().filter_map(ZkServer::pid).collect()
        }

        fn leader(&self) -> i32 {
            Setup::servers(self)[ZkEnsemble::leader(self)]
        }

        fn follower(&self) -> i32 {
            Setup::servers(self)[ZkEnsemble::follower(self)]
        }

        fn wait_replaced(&self, leader: i32) {
            self.leader_instead_of(at(self, leader));
        }

        fn wait_rejoined(&self, member: i32) {
            ZkEnsemble::servers(self)[at(self, member)].wait_ready().expect("it serves again");
        }
    }

    #[test]
    #[ignore = "a campaign of minutes: `cargo xtask test partitions`"]
    fn no_two_jobs_overlap_on_an_ensemble() {
        needs!(Root);
        Network::private(|network| {
            Partitioned::run(ZkOptions::new().sync_limit(15).start_ensemble().expect("servers"), network);
        });
    }
}

#[cfg(feature = "redis")]
mod redis {
    use leasehold_testkit::redis::{Persistence, RedisCluster, RedisOptions, RedisSentinels, RedisServer};

    use super::*;

    /// A primary that is silent for so long is replaced.
    const DOWN_AFTER: Duration = Duration::from_secs(1);
    /// A cluster's leader is the primary of this name.
    const TAG: &str = "{name-0}";

    fn options() -> RedisOptions {
        RedisOptions::new().persistence(Persistence::AppendAlways)
    }

    fn pid(server: &RedisServer) -> i32 {
        server.pid().expect("it runs")
    }

    fn with_pid(servers: &[RedisServer], wanted: i32) -> &RedisServer {
        servers.iter().find(|server| pid(server) == wanted).expect("one of them")
    }

    /// A new primary has no replica to wait for until the old one is back.
    impl Setup for RedisSentinels {
        const HAS_MAJORITY: bool = false;

        fn url(&self) -> String {
            format!("{}?wait_replicas=1", RedisSentinels::url(self))
        }

        fn servers(&self) -> Vec<i32> {
            RedisSentinels::servers(self).iter().chain(self.sentinels()).map(pid).collect()
        }

        fn leader(&self) -> i32 {
            pid(self.primary())
        }

        fn follower(&self) -> i32 {
            let leader = self.leader();
            RedisSentinels::servers(self).iter().map(pid).find(|pid| *pid != leader).expect("a replica")
        }

        fn wait_replaced(&self, leader: i32) {
            eventually(ELECTED_WITHIN, "the replica is promoted", || (self.leader() != leader).then_some(()));
        }

        fn wait_rejoined(&self, member: i32) {
            with_pid(RedisSentinels::servers(self), member).wait_linked();
        }
    }

    impl Setup for RedisCluster {
        const HAS_MAJORITY: bool = false;

        fn url(&self) -> String {
            format!("{}?wait_replicas=1", RedisCluster::url(self))
        }

        fn servers(&self) -> Vec<i32> {
            self.nodes().iter().map(pid).collect()
        }

        fn leader(&self) -> i32 {
            pid(self.primary_of(TAG))
        }

        fn follower(&self) -> i32 {
            pid(self.replica_of(self.primary_of(TAG)))
        }

        fn wait_replaced(&self, leader: i32) {
            eventually(ELECTED_WITHIN, "the replica is promoted", || (self.leader() != leader).then_some(()));
        }

        fn wait_rejoined(&self, member: i32) {
            with_pid(self.nodes(), member).wait_linked();
        }
    }

    #[test]
    #[ignore = "a campaign of minutes: `cargo xtask test partitions`"]
    fn no_two_jobs_overlap_with_sentinels() {
        needs!(Root);
        Network::private(|network| {
            Partitioned::run(RedisSentinels::start(&options(), 1, DOWN_AFTER).expect("servers"), network);
        });
    }

    #[test]
    #[ignore = "a campaign of minutes: `cargo xtask test partitions`"]
    fn no_two_jobs_overlap_in_a_cluster() {
        needs!(Root);
        Network::private(|network| {
            Partitioned::run(RedisCluster::start(&options(), 3, DOWN_AFTER).expect("servers"), network);
        });
    }
}

#[cfg(feature = "postgres")]
mod postgres {
    use leasehold_testkit::postgres::{PgBouncer, PostgresOptions, PostgresServer};

    use super::*;

    /// PgBouncer in transaction mode, before a primary whose commits wait for its standby. Nobody promotes that.
    struct Pooled {
        pooler: PgBouncer,
        primary: PostgresServer,
        standby: PostgresServer,
    }

    impl Setup for Pooled {
        const HAS_MAJORITY: bool = false;

        fn url(&self) -> String {
            format!("postgres://postgres@{}/postgres?pooler=transaction", self.pooler.addr())
        }

        fn servers(&self) -> Vec<i32> {
            vec![self.pooler.pid(), self.leader(), self.follower()]
        }

        fn leader(&self) -> i32 {
            self.primary.pid().expect("it runs")
        }

        fn follower(&self) -> i32 {
            self.standby.pid().expect("it runs")
        }

        fn wait_replaced(&self, _: i32) {}
    }

    #[test]
    #[ignore = "a campaign of minutes: `cargo xtask test partitions`"]
    fn no_two_jobs_overlap_behind_a_pooler() {
        needs!(Root);
        Network::private(|network| {
            let options = PostgresOptions::new().access("host all,replication all 127.0.0.1/32 trust");
            let primary = options.start().expect("a server");
            let standby = PostgresOptions::new().standby_of(&primary).start().expect("a standby");
            // It follows by the Unix socket, which no network carries.
            let by_tcp = format!("host=127.0.0.1 port={} user=postgres", primary.port());
            standby.sql(&format!("ALTER SYSTEM SET primary_conninfo = '{by_tcp}'"));
            standby.restart().expect("it starts again");
            primary.wait_for_standby_at_commit();
            let pooler = PgBouncer::start(&primary, 20, "").expect("apt-get install pgbouncer");
            let pooled = Pooled { pooler, primary, standby };
            let made = campaign::leasehold().args(["init", "--store", &pooled.url()]).status();
            assert!(made.expect("the program starts").success(), "the tables are made");
            Partitioned::run(pooled, network);
        });
    }
}
