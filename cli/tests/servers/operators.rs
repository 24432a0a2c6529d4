//! The operators' commands give the same answers on every store.

#![cfg(all(feature = "sqlite", feature = "postgres", feature = "redis", feature = "zk"))]

use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::zk::ZkServer;

use crate::common::{Bench, field};

fn check(bench: &Bench, url: &str) {
    let ran = |args: &[&str]| bench.ran(&[&["--store", url], args].concat());
    for (name, mode) in [("lock", "-x"), ("pool", "--limit=2")] {
        let kept = ran(&["run", mode, "--min-hold", "30s", name, "true"]);
        assert_eq!(kept.code, 0, "{kept:?}");
        let forced = ran(&["force-release", name, "--token", "1", "--reason", "test"]);
        assert!(forced.code == 76 && forced.stderr.contains("Nothing changed"), "{forced:?}");
        let revoked = ran(&["revoke", name, "--reason", "test"]);
        assert!(revoked.code == 0 && revoked.stdout.contains("stays taken for"), "{revoked:?}");
    }
    for (name, mode, rival) in [("a", "-x", "-x"), ("b", "--shared", "-x"), ("c", "--limit=1", "--limit=1")] {
        // The job forces its own lease out, so it is still running when the rival tries.
        let job = format!(
            "$0 --store \"$1\" force-release {name} --holder $LEASEHOLD_OWNER --reason test
            env -u LEASEHOLD_RUNS $0 --store \"$1\" run -n {rival} {name} true; echo rival $?"
        );
        let program = env!("CARGO_BIN_EXE_leasehold");
        let forced = ran(&["run", mode, "--on-lost=warn", name, "sh", "-c", &job, program, url]);
        assert!(
            forced.stdout.contains("stays taken for") && forced.stdout.contains("rival 75"),
            "{forced:?}"
        );
    }
    let doctor = ran(&["doctor", "--json"]);
    assert!(
        doctor.code < 2 && field(&doctor.stdout, "rounds").is_some_and(|rounds| rounds != "0"),
        "{doctor:?}"
    );
}

#[test]
fn sqlite_and_redis() {
    let (bench, server) = (Bench::new(), RedisServer::plain().expect("a server"));
    check(&bench, &bench.url());
    check(&bench, &server.url());
}

#[test]
fn postgres() {
    let server = PostgresServer::plain().expect("a server");
    check(&Bench::new(), &format!("postgres://postgres@{}/postgres", server.addr()));
}

#[test]
fn zookeeper() {
    let server = ZkServer::plain().expect("a server");
    check(&Bench::new(), &format!("zk://{}/app", server.addr()));
}

#[cfg(feature = "etcd")]
#[test]
fn etcd() {
    let server = leasehold_testkit::etcd::EtcdServer::plain().expect("a server");
    check(&Bench::new(), &format!("etcd://{}/app", server.addr()));
}
