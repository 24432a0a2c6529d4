//! The program on a real etcd server.

#![cfg(feature = "etcd")]

use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::proxy::{Framing, Proxy};
use leasehold_testkit::{Proc, eventually};

use crate::common::{Bench, SOON, finish, finish_started};

/// A job runs under a lease, a second one waits for it, and both are listed while they do.
#[test]
fn jobs_of_one_name_run_one_after_the_other() {
    let bench = Bench::new();
    let server = EtcdServer::plain().expect("a server");
    let url = format!("etcd://{}/app", server.addr());
    let start = |args: &[&str]| {
        Proc::spawn(bench.program().args(["run", "--store", &url]).args(args)).expect("the program starts")
    };
    let first = start(&[
        "j",
        "--",
        "sh",
        "-c",
        "echo $LEASEHOLD_TOKEN > first; while [ ! -e done ]; do sleep 0.02; done",
    ]);
    let first_token: u64 = bench.written("first").trim().parse().expect("a token");
    let busy = finish(bench.program().args(["run", "--store", &url, "-n", "j", "--", "touch", "never"]));
    assert_eq!(busy.code, 75, "{busy:?}");
    let second = start(&["--wait", "30s", "j", "--", "sh", "-c", "echo $LEASEHOLD_TOKEN > second"]);
    eventually(SOON, "the second stands in line", || {
        let keys = server.must(["get", "--keys-only", "--prefix", "app/wait/"]);
        (!keys.trim().is_empty()).then_some(())
    });
    let listed = finish(bench.program().args(["list", "--store", &url]));
    assert!(listed.code == 0 && listed.stdout.contains('j'), "{listed:?}");
    std::fs::write(bench.path("done"), "").expect("written");
    assert_eq!(finish_started(first).code, 0);
    assert_eq!(finish_started(second).code, 0);
    let second_token: u64 = bench.written("second").trim().parse().expect("a token");
    assert!(second_token > first_token, "{second_token} after {first_token}");
    assert!(!bench.exists("never"));
    let left = server.must(["get", "--keys-only", "--prefix", "app/"]);
    assert_eq!(left.split_whitespace().collect::<Vec<_>>(), ["app/meta"], "left behind");
}

/// What the URL does not say is taken from the variables of `etcdctl`.
#[test]
fn endpoints_and_login_may_come_from_the_variables_of_etcdctl() {
    let bench = Bench::new();
    let server = EtcdServer::plain().expect("a server");
    server.add_user("app", "s3cret:x", "app/");
    server.enable_auth();
    let run = |user: &str| {
        let mut program = bench.program();
        program.env("ETCDCTL_ENDPOINTS", format!("http://{}", server.addr())).env("ETCDCTL_USER", user);
        finish(program.args(["run", "--store", "etcd:///app", "j", "--", "true"]))
    };
    let ran = run("app:s3cret:x");
    assert_eq!(ran.code, 0, "{ran:?}");
    let refused = run("app:s3cret:y");
    assert_ne!(refused.code, 0, "{refused:?}");
    assert!(refused.stderr.contains("password") && !refused.stderr.contains("s3cret"), "{refused:?}");
}

/// The waiter's URL has parameters as `etcdctl` spells them.
#[test]
fn a_waiting_job_keeps_one_connection() {
    let bench = Bench::new();
    let server = EtcdServer::plain().expect("a server");
    let proxy = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
    let start = |url: String, script: &str| {
        let args = ["run", "--store", &url, "--ttl", "6s", "--wait", "60s", "j", "--", "sh", "-c", script];
        Proc::spawn(bench.program().args(args)).expect("the program starts")
    };
    let hold = "echo > holds; while [ ! -e done ]; do sleep 0.02; done";
    let holder = start(format!("etcd://{}/app", server.addr()), hold);
    eventually(SOON, "the first job runs", || bench.exists("holds").then_some(()));
    let waiter = start(format!("etcd://{}/app?dial-timeout=10s&command-timeout=10", proxy.addr()), "true");
    eventually(SOON, "the second job waits", || {
        let keys = server.must(["get", "--keys-only", "--prefix", "app/wait/"]);
        (!keys.trim().is_empty()).then_some(())
    });
    // Long enough for its watch and a keep-alive.
    std::thread::sleep(std::time::Duration::from_secs(3));
    eventually(SOON, "it has one connection", || (proxy.connections() == 1).then_some(()));
    std::fs::write(bench.path("done"), "").expect("written");
    assert_eq!((finish_started(holder).code, finish_started(waiter).code), (0, 0));
}
