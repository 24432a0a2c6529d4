//! `leasehold conformance` passes on servers with default settings, within its connection budget.

#![cfg(any(feature = "etcd", feature = "zk", feature = "postgres", feature = "redis"))]

use std::net::SocketAddr;
use std::time::Duration;

use leasehold_testkit::proxy::{Framing, Proxy};
use serde_json::Value;

use crate::common::{Bench, Ran};

/// Runs the whole suite through a proxy that counts connections, with more threads than the budget has room for.
/// Returns its events.
fn passes_within(budget: usize, server: SocketAddr, url: impl Fn(SocketAddr) -> String) -> Vec<Value> {
    let (bench, proxy) = (Bench::new(), Proxy::start(server, Framing::Reads).expect("a proxy"));
    let mut program = bench.program();
    program.envs(std::env::vars_os().filter(|(name, _)| name == "LEASEHOLD_TEST_SEED"));
    program.args(["conformance", "--json", "--threads", "16", "--store", &url(proxy.addr())]);
    let running = std::thread::spawn(move || Ran::from(program.output().expect("it starts")));
    let mut peak = 0;
    while !running.is_finished() {
        peak = peak.max(proxy.connections());
        std::thread::sleep(Duration::from_millis(5));
    }
    let ran = running.join().expect("no panic");
    let said: Vec<Value> = ran.stdout.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    let exit = said.last().unwrap_or_else(|| panic!("{ran:?}"));
    println!("{}: at most {peak} connections; {exit}\n{}", url(server), ran.stderr);
    let failed: Vec<_> = said.iter().filter(|line| line["result"] == "failed").collect();
    assert_eq!((ran.code, failed.as_slice()), (0, &[][..]));
    assert!(exit["passed"].as_u64() > Some(120), "{exit}");
    assert!((8..=budget).contains(&peak), "{peak} connections");
    said
}

#[cfg(feature = "zk")]
#[test]
#[ignore = "`cargo xtask test setups`"]
fn zookeeper() {
    let server = leasehold_testkit::zk::ZkOptions::stock().start().expect("apt-get install zookeeper");
    passes_within(56, server.addr(), |addr| format!("zk://{addr}/app"));
}

#[cfg(feature = "postgres")]
fn postgres(mode: &str, budget: usize) {
    let server =
        leasehold_testkit::postgres::PostgresOptions::new().start().expect("apt-get install postgresql");
    passes_within(budget, server.addr(), |addr| format!("postgres://postgres@{addr}/postgres?mode={mode}"));
}

#[cfg(feature = "postgres")]
#[test]
#[ignore = "`cargo xtask test setups`"]
fn postgres_advisory() {
    postgres("advisory", 80);
}

#[cfg(feature = "postgres")]
#[test]
#[ignore = "`cargo xtask test setups`"]
fn postgres_rows() {
    postgres("rows", 56);
}

/// The suite also leaves every key of the server's other users as it was.
#[cfg(feature = "redis")]
#[test]
fn redis() {
    let server = leasehold_testkit::redis::RedisServer::plain().expect("apt-get install redis-server");
    let (bench, url) = (Bench::new(), server.url());
    let dumped_without = |prefix: &str| -> std::collections::BTreeMap<String, String> {
        let keys = server.must(["KEYS", "*"]);
        let keys = keys.items().iter().filter_map(|key| key.text()).filter(|key| !key.contains(prefix));
        keys.map(|key| (key.clone(), format!("{:?}", server.must(["DUMP", &key])))).collect()
    };
    // Kept names, another namespace, a fence, and keys of other programs.
    let elsewhere = format!("{url}?namespace=other");
    for (url, name) in [(&url, "theirs"), (&url, "conformance-0123456789ab/x"), (&elsewhere, "theirs")] {
        assert_eq!(bench.ran(&["run", "--store", url, "--min-hold", "1h", name, "true"]).code, 0);
    }
    assert_eq!(bench.ran(&["fence", "--store", &url, "theirs", "--token", "77"]).code, 0);
    server.must(["SET", "conformance", "x"]);
    server.must(["HSET", "lh:default:strange", "a", "b"]);
    server.must(["SET", "lh:default:{garbage}:f", "no token"]);
    server.must(["RPUSH", "queue", "1", "2"]);
    let before = dumped_without("\n");
    assert!(before.len() >= 10, "{before:?}");

    let said = passes_within(56, server.addr(), |addr| format!("redis://{addr}"));
    let store = said.iter().find(|line| line["event"] == "store").expect("it says what it judges");
    let prefix = store["prefix"].as_str().expect("text");
    let after = dumped_without("\n");
    assert!(after.len() > before.len(), "it made floors of its own: the danger was there");
    for (key, value) in &before {
        assert_eq!(after.get(key), Some(value), "{key}");
    }
    // What came carries the run's prefix.
    assert_eq!(dumped_without(prefix), before);
}

#[cfg(feature = "etcd")]
#[test]
#[ignore = "`cargo xtask test setups`"]
fn etcd() {
    let server = leasehold_testkit::etcd::EtcdServer::plain().expect("apt-get install etcd-server");
    passes_within(56, server.addr(), |addr| format!("etcd://{addr}/app"));
}
