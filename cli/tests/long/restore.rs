//! The runbook of `docs/operations/restore.md` keeps tokens rising on every store.

#![cfg(all(feature = "sqlite", feature = "redis", feature = "postgres", feature = "zk"))]

use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::redis::{Keep, Persistence, RedisOptions};
use leasehold_testkit::zk::ZkServer;

use crate::common::{Bench, finish};

#[track_caller]
fn token(bench: &Bench, url: &str) -> u64 {
    // A restarted Redis grants nothing for one TTL.
    let job = ["run", "--ttl=6s", "--store", url, "job", "-c", "echo $LEASEHOLD_TOKEN"];
    let ran = bench.ran(&[&["--op-timeout", "20s"], &job[..]].concat());
    ran.stdout.trim().parse().unwrap_or_else(|_| panic!("{ran:?}"))
}

/// Runs the page's command, and returns the URL that it prints.
#[track_caller]
fn raise(bench: &Bench, url: &str, highest: u64) -> String {
    let page = include_str!("../../../docs/operations/restore.md");
    let line =
        page.lines().map(str::trim).find(|line| line.starts_with("leasehold epoch")).expect("a command");
    let script =
        line.replacen("leasehold", &format!("'{}' --op-timeout 20s", env!("CARGO_BIN_EXE_leasehold")), 1);
    let mut shell = bench.program_around(&["sh", "-c", &script]);
    let ran = finish(shell.env("LEASEHOLD_STORE", url).env("TOKEN", highest.to_string()));
    let (_, url) = ran.stdout.split_once("this URL: ").unwrap_or_else(|| panic!("{ran:?}"));
    url.trim().to_owned()
}

/// The backup is from epoch 0, and is restored after the store has reached a later one.
fn follow_the_runbook(bench: &Bench, url: &str, back_up: impl Fn(), restore: impl Fn()) {
    let first = token(bench, url);
    back_up();
    raise(bench, url, first);
    let mut highest = token(bench, url);
    restore();
    assert!(token(bench, url) < highest, "the risk is there");

    let with_epoch = raise(bench, url, highest);
    for url in [url, &with_epoch] {
        let next = token(bench, url);
        assert!(next > highest, "{next} after {highest}");
        highest = next;
    }
    // The URL alone keeps the epoch, and a raise starts from it.
    restore();
    assert_eq!(token(bench, &with_epoch) >> 52, highest >> 52);
    restore();
    assert_eq!(bench.ran(&["--op-timeout", "20s", "--store", &with_epoch, "epoch", "raise"]).code, 0);
    assert!(token(bench, url) >> 52 > highest >> 52);
}

#[test]
fn sqlite() {
    let bench = Bench::new();
    let copy = |script| assert_eq!(finish(&mut bench.program_around(&["sh", "-c", script])).code, 0);
    let (back_up, restore) = ("mkdir copy && cp leases.db* copy", "rm leases.db* && cp copy/* .");
    follow_the_runbook(&bench, &bench.url(), || copy(back_up), || copy(restore));
}

#[test]
fn redis() {
    let options = RedisOptions::new().persistence(Persistence::Snapshot).config("save", "3600 1");
    let server = options.start().expect("a server");
    // A raise replaces the snapshot, so the backup is that of an empty server.
    let restore = || server.restart(Keep::Nothing).expect("restarted");
    follow_the_runbook(&Bench::new(), &server.url(), || (), restore);
}

#[test]
fn postgres() {
    let server = PostgresServer::plain().expect("a server");
    server.sql("CREATE DATABASE app");
    let copy = |from: &str, to: &str| {
        server.sql(&format!("DROP DATABASE IF EXISTS {to} WITH (FORCE)"));
        server.sql(&format!("CREATE DATABASE {to} TEMPLATE {from}"));
    };
    let url = format!("postgres://postgres@{}/app", server.addr());
    follow_the_runbook(&Bench::new(), &url, || copy("app", "backup"), || copy("backup", "app"));
}

#[cfg(feature = "etcd")]
#[test]
fn etcd() {
    let server = leasehold_testkit::etcd::EtcdServer::plain().expect("a server");
    let restore = || server.restart_from_copy().expect("restarted");
    follow_the_runbook(&Bench::new(), &format!("etcd://{}", server.addr()), || server.copy(), restore);
}

#[test]
fn zookeeper() {
    let (bench, server) = (Bench::new(), ZkServer::plain().expect("a server"));
    let url = format!("zk://{}/app", server.addr());
    let restore = || server.restart_from_copy().expect("restarted");
    follow_the_runbook(&bench, &url, || server.copy().expect("copied"), restore);

    // The same backup twice, without --above: epoch and zxids are the same both times.
    let tokens = [(); 2].map(|()| {
        restore();
        assert_eq!(bench.ran(&["--op-timeout", "20s", "--store", &url, "epoch", "raise"]).code, 0);
        [token(&bench, &url), token(&bench, &url)]
    });
    assert!(tokens[1][0] > tokens[0][1], "{tokens:?}");
}
