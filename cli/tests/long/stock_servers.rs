//! `leasehold conformance` passes on servers with default settings, within its connection budget.

#![cfg(any(feature = "etcd", feature = "zk", feature = "postgres", feature = "redis"))]

use std::net::SocketAddr;
use std::time::Duration;

use leasehold_testkit::proxy::{Framing, Proxy};
use serde_json::Value;

use crate::common::{Bench, Ran};

/// Runs the whole suite through a proxy that counts connections, with more threads than the budget has room for.
fn passes_within(budget: usize, server: SocketAddr, url: impl Fn(SocketAddr) -> String) {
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
}

#[cfg(feature = "zk")]
#[test]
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
fn postgres_advisory() {
    postgres("advisory", 80);
}

#[cfg(feature = "postgres")]
#[test]
fn postgres_rows() {
    postgres("rows", 56);
}

#[cfg(feature = "redis")]
#[test]
fn redis() {
    let server = leasehold_testkit::redis::RedisServer::plain().expect("apt-get install redis-server");
    passes_within(56, server.addr(), |addr| format!("redis://{addr}"));
}

#[cfg(feature = "etcd")]
#[test]
fn etcd() {
    let server = leasehold_testkit::etcd::EtcdServer::plain().expect("apt-get install etcd-server");
    passes_within(56, server.addr(), |addr| format!("etcd://{addr}/app"));
}
