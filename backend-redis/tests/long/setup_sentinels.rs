//! Which writes count while a Sentinel is slow, gone, or stuck in a failover.

use std::net::SocketAddr;
use std::time::Duration;

use leasehold_core::{Effect, ErrorKind, Released, RenewAnswer, Watchdog};
use leasehold_redis::{Address, RedisBackend, RedisConfig};
use leasehold_testkit::proxy::{Direction, Framing, Proxy};
use leasehold_testkit::redis::{RedisOptions, RedisSentinels, RedisServer};

use crate::support::*;

const SOON: Duration = Duration::from_secs(20);
/// Longer than any test here.
const NEVER: Duration = Duration::from_secs(180);

fn start(replicas: usize) -> RedisSentinels {
    RedisSentinels::start(&RedisOptions::new(), replicas, NEVER).expect("apt-get install redis-server")
}

async fn connect(sentinels: &[SocketAddr], watchdog: &Watchdog) -> RedisBackend {
    let sentinels = sentinels.iter().map(|addr| (addr.ip().to_string(), addr.port())).collect();
    let address = Address::Sentinel { sentinels, primary: RedisSentinels::NAME.to_owned(), encrypted: false };
    RedisBackend::connect(RedisConfig::new(address), watchdog.context()).await.expect("connect")
}

/// A proxy in front of the last Sentinel, and the addresses of all three for a client that uses it.
fn last_behind_a_proxy(all: &RedisSentinels) -> (Proxy, Vec<SocketAddr>) {
    let mut addrs = all.addrs();
    let proxy = Proxy::start(addrs[2], Framing::Reads).expect("a proxy");
    addrs[2] = proxy.addr();
    (proxy, addrs)
}

async fn begin_failover(leader: &RedisServer) {
    let is_accepted = async || {
        let answer = leader.command(["SENTINEL", "FAILOVER", RedisSentinels::NAME]).ok()?;
        (!answer.is_error()).then_some(())
    };
    until("a failover begins", SOON, is_accepted).await;
}

/// Whether a Sentinel's answer to `SENTINEL question` has this word.
fn shows(sentinel: &RedisServer, question: &str, word: &str) -> bool {
    let answer = sentinel.must(["SENTINEL", question, RedisSentinels::NAME]);
    let nested = answer.items().iter().flat_map(|item| item.items());
    answer.items().iter().chain(nested).filter_map(|item| item.text()).any(|text| text.contains(word))
}

async fn begin_stuck_failover(all: &RedisSentinels, replica: &RedisServer) {
    replica.must(["ACL", "SETUSER", "default", "-slaveof", "-replicaof"]);
    let leader = &all.sentinels()[2];
    begin_failover(leader).await;
    until("it is stuck", SOON, async || shows(leader, "MASTER", "wait_promotion").then_some(())).await;
}

async fn leases_work(backend: &RedisBackend) {
    let held = grant(backend, "n", TTL).await;
    assert!(matches!(renew(backend, &held).await, RenewAnswer::Renewed { .. }));
    assert!(matches!(release(backend, &held).await, Released::Released));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn a_failover_led_by_a_slow_or_silent_sentinel_loses_no_grant() {
    let slow = |proxy: &Proxy| proxy.latency(Direction::ToClient, Duration::from_millis(900), Duration::ZERO);
    for fault in [slow, Proxy::black_hole, Proxy::refuse] {
        let (all, watchdog) = (start(1), Watchdog::start().expect("a watchdog"));
        let (proxy, addrs) = last_behind_a_proxy(&all);
        fault(&proxy);
        let (backend, new) = (connect(&addrs, &watchdog).await, &all.servers()[1]);
        grant(&backend, "before", TTL).await;
        begin_failover(&all.sentinels()[2]).await;
        let (mut granted, mut withheld) = (Vec::new(), 0);
        let is_over = async || {
            let text = format!("n{}", granted.len() + withheld);
            let is_announced = !shows(&all.sentinels()[0], "MASTER", &all.servers()[0].port().to_string());
            match try_attempt(&backend, &request(&text, NEVER)).await {
                Ok(_) => granted.push(text.clone()),
                Err(_) => withheld += 1,
            }
            (is_announced && granted.last() == Some(&text)).then_some(())
        };
        until("a grant after the failover", SOON, is_over).await;
        for text in granted {
            assert!(new.must(["GET", &key(&text, 'l')]).text().is_some(), "{text} can be granted again");
        }
        assert!(withheld > 0, "the danger: calls met the failover");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn a_stuck_failover_stops_only_writes_that_its_replica_lacks() {
    let (all, watchdog) = (start(1), Watchdog::start().expect("a watchdog"));
    let [primary, replica] = all.servers() else { panic!("a primary and its replica") };
    let early = connect(&all.addrs(), &watchdog).await;
    begin_stuck_failover(&all, replica).await;
    leases_work(&early).await;
    // The minimal ACL has no WAIT.
    primary.must(["ACL", "SETUSER", "default", "-wait"]);
    leases_work(&connect(&all.addrs(), &watchdog).await).await;

    // It could be promoted when it resumes. Three calls outlast the time after which a missing replica is written off.
    replica.freeze();
    for text in ["a", "b", "c"] {
        let error = try_attempt(&early, &request(text, TTL)).await.expect_err("the replica lacks it");
        assert_eq!((error.kind(), error.effect()), (ErrorKind::Unavailable, Effect::Unknown), "{error}");
    }
    replica.thaw();
    assert!(shows(&all.sentinels()[2], "MASTER", "failover_in_progress"), "the danger: still stuck");
}

/// Sentinels never forget a replica.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn a_stuck_failover_does_not_wait_for_a_replica_that_was_down_before() {
    let (all, watchdog) = (start(2), Watchdog::start().expect("a watchdog"));
    all.servers()[2].kill();
    for sentinel in all.sentinels() {
        // No quorum, so that a stall of the primary starts no failover.
        sentinel.must([
            "SENTINEL",
            "SET",
            RedisSentinels::NAME,
            "quorum",
            "4",
            "down-after-milliseconds",
            "2000",
        ]);
    }
    let is_down = async || all.sentinels().iter().all(|one| shows(one, "REPLICAS", "s_down")).then_some(());
    until("all see it down", SOON, is_down).await;
    begin_stuck_failover(&all, &all.servers()[1]).await;
    leases_work(&connect(&all.addrs(), &watchdog).await).await;
    assert!(shows(&all.sentinels()[2], "MASTER", "failover_in_progress"), "the danger: still stuck");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn leases_go_on_without_one_sentinel_and_its_replica_but_not_without_two() {
    let (all, watchdog) = (start(1), Watchdog::start().expect("a watchdog"));
    // The ACL of earlier releases.
    for sentinel in all.sentinels() {
        sentinel.must(["ACL", "SETUSER", "default", "-sentinel|replicas"]);
    }
    let early = connect(&all.addrs(), &watchdog).await;
    let held = grant(&early, "held", NEVER).await;
    for fault in [RedisServer::freeze, RedisServer::kill] {
        fault(&all.sentinels()[2]);
        assert!(matches!(renew(&early, &held).await, RenewAnswer::Renewed { .. }));
        leases_work(&connect(&all.addrs(), &watchdog).await).await;
    }
    // A frozen replica stays connected, and a killed one does not.
    for fault in [RedisServer::freeze, RedisServer::kill] {
        fault(&all.servers()[1]);
        let (answer, _) = until("renewed", SOON, async || try_renew(&early, &held).await.ok()).await;
        assert!(matches!(answer, RenewAnswer::Renewed { .. }), "{answer:?}");
        leases_work(&connect(&all.addrs(), &watchdog).await).await;
    }
    // These two and the replica could have a primary of their own.
    all.sentinels()[1].freeze();
    let error = try_renew(&early, &held).await.expect_err("nobody vouches for the primary");
    assert!(error.kind() == ErrorKind::Unavailable && error.message().contains("Sentinels"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn sentinels_may_announce_host_names() {
    let (all, watchdog) = (start(0), Watchdog::start().expect("a watchdog"));
    let port = all.servers()[0].port().to_string();
    // The third keeps announcing the IP address.
    for sentinel in &all.sentinels()[..2] {
        sentinel.must(["SENTINEL", "CONFIG", "SET", "resolve-hostnames", "yes"]);
        sentinel.must(["SENTINEL", "CONFIG", "SET", "announce-hostnames", "yes"]);
        sentinel.must(["SENTINEL", "REMOVE", RedisSentinels::NAME]);
        sentinel.must(["SENTINEL", "MONITOR", RedisSentinels::NAME, "localhost", &port, "2"]);
        assert!(shows(sentinel, "GET-MASTER-ADDR-BY-NAME", "localhost"));
    }
    let backend = connect(&all.addrs()[..2], &watchdog).await;
    leases_work(&backend).await;
    let mixed = connect(&all.addrs(), &watchdog).await;
    until("a grant", SOON, async || try_attempt(&mixed, &request("m", TTL)).await.ok()).await;
    leases_work(&mixed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_info_a_silent_sentinel_confirms_no_write() {
    let all = RedisSentinels::start(&RedisOptions::new().hide_info(), 1, NEVER).expect("redis-server");
    let ((proxy, addrs), watchdog) = (last_behind_a_proxy(&all), Watchdog::start().expect("a watchdog"));
    let backend = connect(&addrs, &watchdog).await;
    leases_work(&backend).await;
    proxy.black_hole();
    // Three calls outlast the time after which a missing replica is written off.
    for text in ["a", "b", "c"] {
        let error = try_attempt(&backend, &request(text, TTL)).await.expect_err("nothing confirms it");
        assert_eq!((error.kind(), error.effect()), (ErrorKind::Unavailable, Effect::Unknown), "{error}");
    }
}
