//! Connecting to a store that is late, and waiting through refused connections.

#![cfg(all(feature = "postgres", feature = "redis"))]

use std::time::{Duration, Instant};

use leasehold_testkit::postgres::{PostgresOptions, PostgresServer};
use leasehold_testkit::proxy::{Action, Ending, Framing, Proxy, When};
use leasehold_testkit::redis::{Keep, RedisOptions, RedisServer};
use leasehold_testkit::{Proc, eventually};

use crate::common::{Bench, SOON, finish_started};

/// Starts the program, with its messages in the file `log`.
fn start(bench: &Bench, log: &str, args: &[&str]) -> Proc {
    let log = std::fs::File::create(bench.scratch.join(log)).expect("created");
    Proc::spawn(bench.program().args(args).stderr(log)).expect("it starts")
}

#[track_caller]
fn wait_until_it_retries(bench: &Bench, log: &str, run: &mut Proc) {
    eventually(SOON, "it reports the outage", || {
        assert!(run.try_wait().expect("a child").is_none(), "{}", bench.scratch.read(log));
        bench.scratch.read(log).contains("waiting for a connection").then_some(())
    });
}

#[test]
fn an_explicit_wait_and_an_election_outlast_a_store_that_starts_late() {
    let (bench, server) = (Bench::new(), RedisServer::plain().expect("a server"));
    server.stop();
    let store = ["--store", &server.url(), "--op-timeout", "2s"];
    let mut runs = [("wait", &["run", "-w", "60s"][..]), ("elect", &["elect"])]
        .map(|(name, args)| (name, start(&bench, name, &[&store, args, &[name, "--", "true"]].concat())));
    assert_eq!(bench.ran(&[&store[..], &["run", "plain", "--", "true"]].concat()).code, 69);
    assert_eq!(bench.ran(&[&store[..], &["run", "-w", "3s", "short", "--", "true"]].concat()).code, 69);
    runs.iter_mut().for_each(|(log, run)| wait_until_it_retries(&bench, log, run));
    server.restart(Keep::Nothing).expect("it starts");
    for (log, run) in runs {
        assert_eq!(finish_started(run).code, 0, "{}", bench.scratch.read(log));
    }
}

#[test]
fn a_first_connection_that_times_out_is_retried_without_a_wait() {
    let (bench, server) = (Bench::new(), RedisServer::plain().expect("a server"));
    let proxy = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
    let url = format!("{}?connect_timeout=200ms&op_timeout=2s", server.url_at(proxy.addr(), None));
    let until_retried = |before: u64| {
        eventually(SOON, "a second attempt", || (proxy.counts().connections >= before + 4).then_some(()));
        proxy.heal();
    };
    for args in [&["run", "-n", "j", "--", "true"][..], &["list"]] {
        proxy.black_hole();
        let before = proxy.counts().connections;
        let run = start(&bench, "log", &[&["--store", &url, "--op-timeout", "20s"], args].concat());
        until_retried(before);
        assert_eq!(finish_started(run).code, 0, "{}", bench.scratch.read("log"));
    }
    proxy.black_hole();
    let before = proxy.counts().connections;
    std::thread::scope(|scope| {
        let connecting = scope.spawn(|| leasehold::blocking::client(&url));
        until_retried(before);
        connecting.join().expect("no panic").expect("the library retries too");
    });
}

#[test]
fn a_closed_port_fails_at_once_without_a_wait() {
    let (bench, port) = (Bench::new(), leasehold_testkit::Port::pick().expect("a port"));
    let etcd = cfg!(feature = "etcd").then_some("etcd://");
    for scheme in ["redis://", "postgres://app@"].into_iter().chain(etcd) {
        let (url, began) = (format!("{scheme}{}", port.addr()), Instant::now());
        let ran = bench.ran(&["--store", &url, "--op-timeout", "50s", "run", "-n", "j", "--", "true"]);
        assert!(ran.code == 69 && began.elapsed() < Duration::from_secs(40), "{ran:?}");
    }
}

/// `rotate` changes the password to "two" and closes the connections. The standby's file follows later.
fn a_standby_survives_a_rotation(url: &str, rotate: impl FnOnce()) {
    let bench = Bench::new();
    let write = |file: &str, text: &str| std::fs::write(bench.scratch.join(file), text).expect("written");
    let store = format!("{url}?password_file={}", bench.path("password"));
    let elect = |log: &str| {
        let job = format!("echo >{log}.led; until [ -e end ]; do sleep 0.05; done");
        start(&bench, log, &["--store", &store, "--op-timeout", "3s", "elect", "svc", "-c", &job])
    };
    write("password", "wrong");
    assert_eq!(finish_started(elect("first")).code, 77, "a wrong password at the start");
    write("password", "one");
    let leader = elect("leader");
    bench.written("leader.led");
    let mut standby = elect("standby");
    bench.wait_for_waiters(&store, "svc", 1);
    rotate();
    wait_until_it_retries(&bench, "standby", &mut standby);
    write("password", "two");
    write("end", "");
    finish_started(leader);
    assert_eq!(finish_started(standby).code, 0, "{}", bench.scratch.read("standby"));
    assert!(bench.exists("standby.led"));
}

#[test]
fn a_standby_on_redis_survives_a_password_rotation() {
    let options = RedisOptions::new().password("admin").user("app", "one", "~* &* +@all");
    let server = options.start().expect("a server");
    a_standby_survives_a_rotation(&format!("redis://app@{}", server.addr()), || {
        server.must(["ACL", "SETUSER", "app", "resetpass", ">two"]);
        server.must(["CLIENT", "KILL", "USER", "app"]);
    });
}

#[test]
fn a_standby_on_postgres_survives_a_password_rotation() {
    let options = PostgresOptions::new().access("host all app 127.0.0.1/32 scram-sha-256");
    let server: PostgresServer = options.start().expect("a server");
    server.sql("CREATE ROLE app SUPERUSER LOGIN PASSWORD 'one'");
    a_standby_survives_a_rotation(&format!("postgres://app@{}/postgres", server.addr()), || {
        server.sql("ALTER ROLE app PASSWORD 'two'");
        assert!(server.terminate("usename = 'app'") > 0);
    });
}

#[cfg(feature = "etcd")]
#[test]
fn a_standby_on_etcd_survives_a_password_rotation() {
    let server =
        leasehold_testkit::etcd::EtcdOptions::new().arg("--bcrypt-cost=4").start().expect("a server");
    server.add_user("app", "one", "leasehold/");
    server.enable_auth();
    a_standby_survives_a_rotation(&format!("etcd://app@{}", server.addr()), || {
        server.must(["user", "delete", "app"]);
        server.must(["user", "add", "app", "--new-user-password", "two"]);
        server.must(["user", "grant-role", "app", "app"]);
    });
}

#[test]
fn the_read_of_a_period_is_retried() {
    let (bench, server) = (Bench::new(), RedisServer::plain().expect("a server"));
    let proxy = server.proxy().expect("a proxy");
    let cuts = proxy.times(3, When::request().containing("once-for"), Action::Lose(Ending::Close));
    let ran = bench.ran(&[
        "--store",
        &server.url_at(proxy.addr(), None),
        "run",
        "--once-for",
        "k",
        "j",
        "echo",
        "ran",
    ]);
    assert_eq!((ran.stdout.as_str(), cuts.hits()), ("ran\n", 3), "{ran:?}");
}
