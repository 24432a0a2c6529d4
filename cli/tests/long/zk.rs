//! Many runs from one host on a ZooKeeper server with stock limits.

#![cfg(feature = "zk")]

use std::process::Command;
use std::time::Duration;

use leasehold_testkit::zk::{ZkOptions, ZkServer};
use leasehold_testkit::{Proc, eventually};

use crate::common::{Bench, finish, finish_started};

/// For a hundred processes on a busy machine.
const LONG: Duration = Duration::from_secs(120);

struct Host {
    bench: Bench,
    server: ZkServer,
    url: String,
    op_timeout: &'static str,
}

impl Host {
    fn new(limit: u32) -> Self {
        let server = ZkOptions::stock().line(format!("maxClientCnxns={limit}")).start().expect("a server");
        let url = format!("zk://{}/app?max_client_cnxns={limit}", server.addr());
        // A crowd of processes makes a small machine slow.
        let op_timeout = if limit < 10 { "10s" } else { "60s" };
        let host = Host { bench: Bench::new(), server, url, op_timeout };
        assert_eq!(finish(&mut host.program(&["run", "first", "--", "true"])).code, 0);
        host
    }

    fn program(&self, args: &[&str]) -> Command {
        let mut command = self.bench.program();
        command.env("LEASEHOLD_STORE", &self.url).args(["--op-timeout", self.op_timeout]).args(args);
        command
    }

    fn start(&self, args: &[&str]) -> Proc {
        Proc::spawn(&mut self.program(args)).expect("the program starts")
    }

    /// Starts a job that creates the file NAME, and runs until the file NAME.end exists.
    fn job(&self, name: &str, options: &[&str]) -> Proc {
        let script = format!("touch {name}; until [ -e {name}.end ]; do sleep 0.5; done");
        self.start(&[&["run", name], options, &["--", "sh", "-c", &script]].concat())
    }

    fn await_start(&self, name: &str) {
        eventually(LONG, "the job starts", || self.bench.exists(name).then_some(()));
    }

    fn end(&self, name: &str) {
        std::fs::write(self.bench.path(&format!("{name}.end")), "").expect("written");
    }

    /// Without the connection that asks.
    fn connections(&self) -> Option<u32> {
        let answer = self.server.ask("srvr").ok()?;
        Some(answer.lines().find_map(|line| line.strip_prefix("Connections: "))?.parse::<u32>().ok()? - 1)
    }

    /// Starts a run whose messages go to the file LOG, and which appends to `done`.
    fn waiter(&self, name: &str, log: &str) -> Proc {
        let mut command = self.program(&["run", "--json", name, "--", "sh", "-c", "echo >> done"]);
        command.stderr(std::fs::File::create(self.bench.path(log)).expect("a file"));
        Proc::spawn(&mut command).expect("the program starts")
    }

    fn await_message(&self, log: &str, words: &str) {
        let said = || std::fs::read_to_string(self.bench.path(log)).expect("read");
        eventually(LONG, words, || said().contains(words).then_some(()));
    }
}

fn succeeds(proc: Proc) {
    let ran = finish_started(proc);
    assert_eq!(ran.code, 0, "{ran:?}");
}

#[test]
fn a_hundred_waiters_finish_and_leave_room_for_others() {
    let host = Host::new(60);
    let holder = host.job("j", &[]);
    host.await_start("j");
    let waiters: Vec<Proc> = (0..100).map(|n| host.waiter("j", &format!("log{n}"))).collect();
    (0..100).for_each(|n| host.await_message(&format!("log{n}"), "\"waiting\""));
    eventually(LONG, "a third of the limit is free", || host.connections().filter(|open| *open <= 41));
    succeeds(host.start(&["fence", "j", "--token", "5"]));
    succeeds(host.start(&["run", "-n", "--min-hold", "30s", "other", "--", "true"]));
    assert_eq!(finish(&mut host.program(&["run", "-n", "other", "--", "true"])).code, 75);
    assert!(!host.bench.exists("done"), "a waiter ran beside the holder");
    host.end("j");
    succeeds(holder);
    waiters.into_iter().for_each(succeeds);
    assert_eq!(std::fs::read(host.bench.path("done")).expect("read").len(), 100);
}

#[test]
fn fifty_jobs_run_at_once_on_one_connection_each() {
    let host = Host::new(60);
    let names: Vec<String> = (0..50).map(|n| format!("job{n}")).collect();
    let jobs: Vec<Proc> = names.iter().map(|name| host.job(name, &[])).collect();
    names.iter().for_each(|name| host.await_start(name));
    eventually(LONG, "one connection each", || host.connections().filter(|open| *open == 50));
    succeeds(host.start(&["run", "-n", "--min-hold", "30s", "kept", "--", "true"]));
    assert_eq!(finish(&mut host.program(&["run", "-n", "kept", "--", "true"])).code, 75);
    names.iter().for_each(|name| host.end(name));
    jobs.into_iter().for_each(succeeds);
}

#[test]
fn at_the_connection_limit_runs_wait_and_a_minimum_hold_is_kept() {
    let host = Host::new(3);
    let start = |name, options: &[&str]| {
        let job = host.job(name, options);
        host.await_start(name);
        job
    };
    let (a, b) = (start("a", &[]), start("b", &[]));
    let mut waiter = {
        let c = start("c", &[]);
        let waiter = host.waiter("free", "log");
        let refused = finish(&mut host.program(&["run", "-n", "free", "--", "true"]));
        assert!(refused.code == 69 && refused.stderr.contains("maxClientCnxns"), "{refused:?}");
        host.await_message("log", "maxClientCnxns");
        host.end("c");
        succeeds(c);
        waiter
    };
    assert_eq!(waiter.wait(LONG, "a connection is free").code(), Some(0));

    let script = "touch kept; exec sleep 1";
    let mut command =
        host.program(&["run", "--ttl", "10s", "--min-hold", "40s", "kept", "--", "sh", "-c", script]);
    command.stderr(std::fs::File::create(host.bench.path("kept.log")).expect("a file"));
    let mut kept = Proc::spawn(&mut command).expect("the program starts");
    host.await_message("kept.log", "maxClientCnxns");
    host.end("a");
    assert_eq!(kept.wait(LONG, "the name is kept").code(), Some(0));
    assert_eq!(finish(&mut host.program(&["run", "-n", "kept", "--", "true"])).code, 75);
    host.end("b");
    [a, b].into_iter().for_each(succeeds);
}

#[test]
fn a_time_above_the_session_limit_names_the_setting() {
    let host = Host::new(60);
    for option in ["--ttl", "--min-hold"] {
        let ran = finish(&mut host.program(&["run", option, "5m", "j", "--", "true"]));
        assert!(ran.code == 64 && ran.stderr.contains("maxSessionTimeout"), "{ran:?}");
    }
}
