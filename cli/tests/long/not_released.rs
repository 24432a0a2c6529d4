//! A name that `run` leaves taken, because processes of the command run on, on the stores whose leases end with a session.

use leasehold_testkit::{Proc, eventually};

use crate::common::{Bench, SOON, finish, guardian_of};

fn stays_taken(url: &str) {
    let bench = Bench::new();
    // A process falls to the wrapper while that is stopped and its guardian is dead, so that its origin is unknown.
    let script = r#"
        sh -c 'sleep 300 & echo $! >stranger; until [ -e go ]; do sleep 0.01; done' & echo $! >parent
        exec "$L" --op-timeout 30s run --json j -- sh -c 'sleep 2; echo up >up; exec sleep 300' 2>log"#;
    let mut shell = bench.program_around(&["sh", "-c", script]);
    shell.env("L", bench.program().get_program()).env("LEASEHOLD_STORE", url);
    let mut proc = Proc::spawn(&mut shell).expect("it starts");
    bench.written("up");
    let guardian = guardian_of(&proc);
    assert!(proc.freeze() && guardian.kill());
    std::fs::write(bench.path("go"), "").expect("written");
    let stat = format!("/proc/{}/stat", bench.written("parent").trim());
    eventually(SOON, "its parent ends", || {
        std::fs::read_to_string(&stat).ok()?.contains(") Z").then_some(())
    });
    assert!(proc.thaw());
    let said = || std::fs::read_to_string(bench.path("log")).expect("read");
    eventually(SOON, "it is not released", || said().contains("not_released").then_some(()));
    // Long enough for the wrapper to exit.
    for _ in 0..3 {
        let next = finish(bench.program().args(["run", "--store", url, "-w", "500ms", "j", "--", "true"]));
        assert_eq!(next.code, 75, "{next:?}\n{}", said());
    }
    proc.kill_all();
}

#[test]
#[cfg(feature = "zk")]
fn on_zookeeper() {
    let server = leasehold_testkit::zk::ZkOptions::stock().start().expect("a server");
    stays_taken(&format!("zk://{}/app", server.addr()));
}

#[test]
#[cfg(feature = "etcd")]
fn on_etcd() {
    let server = leasehold_testkit::etcd::EtcdServer::plain().expect("a server");
    stays_taken(&format!("etcd://{}/app", server.addr()));
}

#[test]
#[cfg(feature = "postgres")]
fn on_advisory_locks() {
    let server = leasehold_testkit::postgres::PostgresServer::plain().expect("a server");
    stays_taken(&format!("postgres://postgres@127.0.0.1:{}/postgres?mode=advisory", server.port()));
}
