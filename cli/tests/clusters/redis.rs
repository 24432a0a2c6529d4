//! Redis with Sentinels, and Redis Cluster. Grants and renewals wait for the replica.

use std::net::SocketAddr;
use std::time::Duration;

use leasehold_testkit::eventually;
use leasehold_testkit::redis::{Keep, Persistence, RedisCluster, RedisOptions, RedisSentinels, RedisServer};

use super::Damage::{self, Deleted, Evicted, Full, Restarted, RolledBack, Wiped};
use super::{ELECTED_WITHIN, Setup};

/// A primary that is silent for so long is replaced.
const DOWN_AFTER: Duration = Duration::from_secs(1);
/// A cluster's leader is the primary of this name.
const TAG: &str = "{name-0}";
/// Without `allow_eviction` whoever connects during [`Evicted`] is refused.
const PARAMS: &str = "wait_replicas=1&allow_eviction=1";
const DAMAGES: &[Damage] = &[Restarted, Wiped, RolledBack, Evicted, Deleted, Full];

fn options() -> RedisOptions {
    RedisOptions::new().persistence(Persistence::AppendAlways)
}

fn pid(server: &RedisServer) -> i32 {
    server.pid().expect("it runs")
}

fn with_pid(servers: &[RedisServer], wanted: i32) -> &RedisServer {
    servers.iter().find(|server| pid(server) == wanted).expect("one of them")
}

fn is_primary(server: &RedisServer) -> bool {
    server.info("replication").get("role").is_some_and(|role| role == "master")
}

fn set(servers: &[RedisServer], name: &str, value: &str) {
    servers.iter().for_each(|server| _ = server.must(["CONFIG", "SET", name, value]));
}

/// From now on nothing reaches their disks.
fn stop_logging(servers: &[RedisServer]) {
    set(servers, "appendonly", "no");
}

fn damage(servers: &[RedisServer], what: Damage, restart: impl FnOnce(Keep), meanwhile: impl FnOnce()) {
    let primaries = || servers.iter().filter(|server| is_primary(server));
    match what {
        Restarted | RolledBack => restart(Keep::Data),
        Wiped => restart(Keep::Nothing),
        Deleted => {
            primaries().for_each(|server| _ = server.must(["FLUSHALL"]));
            servers.iter().for_each(|server| _ = server.must(["SCRIPT", "FLUSH", "SYNC"]));
        }
        Evicted => {
            set(servers, "maxmemory-policy", "volatile-ttl");
            set(servers, "maxmemory", "1");
            let has_none =
                |server: &RedisServer| server.info("keyspace").values().all(|db| db.contains("expires=0"));
            eventually(ELECTED_WITHIN, "all that expires is evicted", || {
                primaries().all(has_none).then_some(())
            });
            set(servers, "maxmemory", "0");
            set(servers, "maxmemory-policy", "noeviction");
        }
        Full => {
            set(servers, "maxmemory", "1");
            meanwhile();
            set(servers, "maxmemory", "0");
        }
        _ => unreachable!("{what:?} is not offered"),
    }
}

/// A new primary has no replica to wait for until the old one is back.
impl Setup for RedisSentinels {
    const HAS_MAJORITY: bool = false;
    const DELAYS_AFTER_A_WIPE: bool = true;
    const DAMAGES: &[Damage] = DAMAGES;

    fn launch() -> Self {
        RedisSentinels::start(&options(), 1, DOWN_AFTER).expect("servers")
    }

    fn url(&self) -> String {
        format!("{}?{PARAMS}", RedisSentinels::url(self))
    }

    fn endpoints(&self) -> Vec<SocketAddr> {
        RedisSentinels::servers(self).iter().chain(self.sentinels()).map(RedisServer::addr).collect()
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

    fn wait_rejoined(&self, member: i32) {
        with_pid(RedisSentinels::servers(self), member).wait_linked();
    }

    fn checkpoint(&self) {
        stop_logging(RedisSentinels::servers(self));
    }

    fn damage(&self, what: Damage, meanwhile: impl FnOnce()) {
        let servers = RedisSentinels::servers(self);
        let restart = |keep| {
            let (primary, replica) = (self.primary(), with_pid(servers, self.follower()));
            servers.iter().for_each(RedisServer::kill);
            // Each starts in the role that it had at first: no file is rewritten here.
            primary.restart(keep).expect("restarted");
            primary.must(["REPLICAOF", "NO", "ONE"]);
            replica.restart(keep).expect("restarted");
            replica.must(["REPLICAOF", "127.0.0.1", &primary.port().to_string()]);
            self.wait_rejoined(self.follower());
        };
        damage(servers, what, restart, meanwhile);
    }
}

impl Setup for RedisCluster {
    const HAS_MAJORITY: bool = false;
    const DELAYS_AFTER_A_WIPE: bool = true;
    const DAMAGES: &[Damage] = DAMAGES;

    fn launch() -> Self {
        RedisCluster::start(&options(), 3, DOWN_AFTER).expect("servers")
    }

    fn url(&self) -> String {
        format!("{}?{PARAMS}", RedisCluster::url(self))
    }

    fn endpoints(&self) -> Vec<SocketAddr> {
        self.addrs()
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

    fn wait_rejoined(&self, member: i32) {
        with_pid(self.nodes(), member).wait_linked();
    }

    fn checkpoint(&self) {
        stop_logging(self.nodes());
    }

    fn damage(&self, what: Damage, meanwhile: impl FnOnce()) {
        let nodes = self.nodes();
        let restart = |keep| {
            nodes.iter().for_each(RedisServer::kill);
            nodes.iter().for_each(|node| node.restart(keep).expect("restarted"));
            nodes.iter().filter(|node| !is_primary(node)).for_each(RedisServer::wait_linked);
            self.primary_of(TAG);
        };
        damage(nodes, what, restart, meanwhile);
    }
}
