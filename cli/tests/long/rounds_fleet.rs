//! A fleet under load moves from one Redis to a quorum of five, and from there to etcd.

#![cfg(all(feature = "etcd", feature = "redis"))]

use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::redis::RedisServer;

use crate::campaign::Campaign;
use crate::campaign::fleet::{Fleet, printed};

#[test]
#[ignore = "a campaign of minutes: `cargo xtask test campaigns`"]
fn no_jobs_overlap_while_a_fleet_moves_from_redis_to_a_quorum_to_etcd() {
    let redis = [(); 6].map(|()| RedisServer::plain().expect("apt-get install redis-server"));
    let etcd = EtcdServer::plain().expect("apt-get install etcd-server");
    let nodes: Vec<String> = redis[1..].iter().map(|node| node.addr().to_string()).collect();
    let quorum =
        printed(&["init", "--store", &format!("redis+quorum://{}", nodes.join(","))], "redis+quorum:");
    let stores = [redis[0].url(), quorum, format!("etcd://{}/app", etcd.addr())];
    Campaign::new(&Fleet::new(stores)).run();
}
