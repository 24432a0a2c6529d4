//! `leasehold watch` shows a lease that began and ended between two polls, on every kind of store.

#![cfg(all(feature = "sqlite", feature = "postgres", feature = "redis", feature = "zk"))]

use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::zk::ZkServer;
use leasehold_testkit::{Proc, eventually};
use rustix::process::{Pid, Signal, kill_process};

use crate::common::{Bench, SOON, field, finish, finish_started};

fn check(bench: &Bench, url: &str) {
    let program = |line: &str| {
        let mut command = bench.program();
        command.args(["--store", url]).args(line.split(' '));
        command
    };
    let run = |line: &str| {
        let ran = finish(&mut program(line));
        assert_eq!(ran.code, 0, "{ran:?}");
    };
    let hold = |name: &str| {
        let job = format!("echo up >{name}; until [ -e go ]; do sleep 0.02; done");
        let holder = Proc::spawn(program(&format!("run w/{name} -- sh -c")).arg(job)).expect("it starts");
        bench.written(name);
        holder
    };
    let events = || -> Vec<String> {
        let event = |line| Some(format!("{} {}", field(line, "event")?, field(line, "name")?));
        bench.scratch.read("events").lines().filter_map(event).collect()
    };
    let await_event =
        |event: &str| eventually(SOON, event, || events().iter().any(|it| it == event).then_some(()));
    run("run w/earlier -- true");
    let first = hold("first");
    let file = std::fs::File::create(bench.path("events")).expect("a file");
    let mut watch =
        Proc::spawn(program("--op-timeout 60s watch w/ --json --every 2s").stdout(file)).expect("it starts");
    await_event("held w/first");
    // Stopped in its pause, it cannot see these leases while they are held.
    let signal = |signal| kill_process(Pid::from_raw(watch.pid()).expect("a process"), signal).expect("sent");
    signal(Signal::STOP);
    for name in ["w/earlier", "w/new", "unwatched"] {
        run(&format!("run {name} -- true"));
    }
    signal(Signal::CONT);
    await_event("brief w/earlier");
    await_event("brief w/new");
    // A lease that was listed is not reported again.
    let second = hold("second");
    await_event("granted w/second");
    std::fs::write(bench.path("go"), "").expect("written");
    assert_eq!([first, second].map(|holder| finish_started(holder).code), [0, 0]);
    await_event("ended w/first");
    await_event("ended w/second");
    watch.kill_all();
    assert_eq!(events().len(), 6, "{:?}", events());
}

#[test]
fn sqlite() {
    let bench = Bench::new();
    check(&bench, &bench.url());
}

#[test]
fn quorum() {
    check(&Bench::new(), "quorum:?node=sqlite:a.db&node=sqlite:b.db&node=sqlite:c.db");
}

#[test]
fn migration() {
    let bench = Bench::new();
    bench.assert_free("used");
    let prepared =
        bench.ran(&["migrate", "prepare", "--from", &bench.url(), "--to", "sqlite:target.db"]).stdout;
    let url =
        prepared[prepared.find("migrate:?").expect("the URL")..].split(['\'', '\n']).next().expect("a line");
    assert_eq!(bench.ran(&["--store", url, "migrate", "start"]).code, 0);
    check(&bench, url);
}

#[test]
fn redis() {
    let server = RedisServer::plain().expect("a server");
    check(&Bench::new(), &server.url());
}

#[test]
fn postgres() {
    let server = PostgresServer::plain().expect("a server");
    for query in ["", "?mode=advisory&namespace=locks"] {
        check(&Bench::new(), &format!("postgres://postgres@{}/postgres{query}", server.addr()));
    }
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
    check(&Bench::new(), &format!("etcd://{}", server.addr()));
}

#[cfg(feature = "mysql")]
#[test]
fn a_record_store() {
    let server = leasehold_testkit::mysql::MysqlServer::start(&[]).expect("a server");
    check(&Bench::new(), &format!("mysql://root@{}/app", server.addr()));
}
