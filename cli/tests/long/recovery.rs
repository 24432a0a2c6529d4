//! A primary with asynchronous replication is killed, and a replica that lacks its last grants takes over.

#![cfg(all(feature = "mysql", feature = "postgres", feature = "redis"))]

use std::time::Duration;

use leasehold_testkit::eventually;
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::{PostgresOptions, PostgresServer};
use leasehold_testkit::proxy::{Framing, Proxy};
use leasehold_testkit::redis::{Persistence, RedisCluster, RedisOptions, RedisSentinels, RedisServer};

use crate::common::SOON;
use crate::forgetting::{KINDS, Kind, Scene, WITHOUT_READERS, overlaps_after_a_restart_of_redis};

/// The forgotten jobs must outlast an election.
const TTL: Duration = Duration::from_secs(30);
/// Sentinels do not promote a replica that was cut off for ten times as long.
const DOWN_AFTER: Duration = Duration::from_secs(3);
/// A busy machine must not start a failover before the test does.
const NEVER_DOWN: Duration = Duration::from_secs(120);
const NONE: [&str; 0] = [];

fn stock_redis() -> RedisOptions {
    RedisOptions::new().persistence(Persistence::Snapshot)
}

/// The replica gets what the primary has now, and nothing more.
fn fall_behind(primary: &RedisServer, replica: &RedisServer) {
    let offset = |server: &RedisServer| -> u64 {
        server.info("replication")["master_repl_offset"].parse().expect("a number")
    };
    let written = offset(primary);
    eventually(SOON, "the replica catches up", || (offset(replica) >= written).then_some(()));
    primary.must(["ACL", "SETUSER", "default", "-psync", "-sync"]);
    primary.must(["CLIENT", "KILL", "TYPE", "replica"]);
}

#[test]
#[ignore = "`cargo xtask test failovers`"]
fn without_the_delay_all_jobs_overlap_after_a_restart_of_redis() {
    assert_eq!(overlaps_after_a_restart_of_redis("?recovery_delay=0").len(), KINDS.len());
}

#[test]
#[ignore = "`cargo xtask test failovers`"]
fn no_jobs_overlap_after_sentinels_promote_a_lagging_replica() {
    let all = RedisSentinels::start(&stock_redis(), 1, DOWN_AFTER).expect("servers");
    let (url, [primary, replica]) = (all.url(), all.servers()) else { unreachable!("it has one replica") };
    let scene = Scene::new(&url, TTL, KINDS);
    fall_behind(primary, replica);
    let crash = || {
        primary.kill();
        assert_eq!(all.primary().port(), replica.port());
    };
    assert_eq!(scene.overlaps_after(crash), NONE);
}

#[test]
#[ignore = "`cargo xtask test failovers`"]
fn no_jobs_overlap_after_a_cluster_promotes_lagging_replicas() {
    let cluster = RedisCluster::start(&stock_redis(), 3, NEVER_DOWN).expect("servers");
    let (url, (primaries, replicas)) = (cluster.url(), cluster.nodes().split_at(3));
    let scene = Scene::new(&url, TTL, KINDS);
    primaries.iter().zip(replicas).for_each(|(primary, replica)| fall_behind(primary, replica));
    let crash = || {
        primaries.iter().for_each(RedisServer::kill);
        // The names are on all shards, so no primary is left to vote.
        replicas.iter().for_each(|replica| _ = replica.must(["CLUSTER", "FAILOVER", "TAKEOVER"]));
        let knows_all = |node: &RedisServer| {
            let said = |what| node.must(["CLUSTER", what]).text().unwrap_or_default();
            !said("NODES").contains("slave") && said("INFO").contains("cluster_state:ok")
        };
        eventually(SOON, "the new primaries serve", || replicas.iter().all(knows_all).then_some(()));
    };
    assert_eq!(scene.overlaps_after(crash), NONE);
}

fn promote_a_lagging_standby(mode: &str, kinds: &[Kind]) {
    let primary = PostgresServer::plain().expect("a server");
    let link = Proxy::start(primary.addr(), Framing::Reads).expect("a proxy");
    let url = format!("postgres://postgres@{}/postgres?mode={mode}", link.addr());
    let scene = Scene::new(&url, TTL, kinds);
    let standby = PostgresOptions::new().standby_of(&primary).start().expect("a standby");
    standby.sql("ALTER SYSTEM SET primary_conninfo = ''");
    standby.restart().expect("it starts again");
    let crash = || {
        primary.kill();
        standby.promote();
        link.retarget(standby.addr());
    };
    assert_eq!(scene.overlaps_after(crash), NONE);
}

#[test]
#[ignore = "`cargo xtask test failovers`"]
fn no_jobs_overlap_after_postgres_promotes_a_lagging_standby() {
    promote_a_lagging_standby("rows", KINDS);
}

#[test]
#[ignore = "`cargo xtask test failovers`"]
fn no_jobs_with_advisory_locks_overlap_after_postgres_promotes_a_lagging_standby() {
    promote_a_lagging_standby("advisory", WITHOUT_READERS);
}

#[test]
#[ignore = "`cargo xtask test failovers`"]
fn no_jobs_overlap_after_mariadb_promotes_a_lagging_replica() {
    let (mut primary, replica) = MysqlServer::start_pair().expect("servers");
    let link = Proxy::start(primary.addr(), Framing::Reads).expect("a proxy");
    let url = format!("mysql://root@{}/app", link.addr());
    let scene = Scene::new(&url, TTL, KINDS);
    replica.catch_up(&primary);
    replica.stop_receiving();
    let crash = || {
        primary.crash();
        replica.promote();
        link.retarget(replica.addr());
    };
    assert_eq!(scene.overlaps_after(crash), NONE);
}
