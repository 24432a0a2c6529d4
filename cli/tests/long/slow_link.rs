//! The program on stores whose every answer takes 1.5 s, from the first connection on.

#![cfg(all(feature = "mysql", feature = "postgres", feature = "redis"))]

use std::net::SocketAddr;
use std::time::Duration;

use leasehold_testkit::Proc;
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::proxy::{Direction, Framing, Proxy};
use leasehold_testkit::redis::RedisServer;

use crate::common::{Bench, finish_started};

const SLOW: Duration = Duration::from_millis(1_500);

/// Runs a job with the default timeouts. `url` has `{}` for the address.
fn runs_a_job(server: SocketAddr, url: &str) {
    let (bench, link) = (Bench::new(), Proxy::start(server, Framing::Reads).expect("a proxy"));
    link.latency(Direction::ToClient, SLOW, Duration::ZERO);
    let url = url.replace("{}", &link.addr().to_string());
    let args = ["--store", &url, "run", "-n", "--ttl", "60s", "j", "-c", "echo ran"];
    let mut run = Proc::spawn(bench.program().args(args)).expect("the program starts");
    run.wait(SLOW * 120, "a new store takes a few dozen round trips");
    let ran = finish_started(run);
    assert_eq!((ran.code, ran.stdout.trim()), (0, "ran"), "{url}: {ran:?}");
    assert!(link.counts().to_client.delayed > 0, "the danger was there");
}

#[test]
fn a_distant_client_connects_and_runs_its_job() {
    let redis = RedisServer::plain().expect("a server");
    let postgres = PostgresServer::plain().expect("a server");
    let mysql = MysqlServer::start(&[]).expect("a server");
    let stores = [
        (redis.addr(), "redis://{}"),
        (postgres.addr(), "postgres://postgres@{}/postgres"),
        (mysql.addr(), "mysql://root@{}/app"),
    ];
    std::thread::scope(|scope| {
        for (server, url) in stores {
            scope.spawn(move || runs_a_job(server, url));
        }
    });
}
