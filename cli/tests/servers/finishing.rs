//! What `run` and `step` do when their store is away as the work ends, and what cuts that short.

#![cfg(feature = "redis")]

use std::time::{Duration, Instant};

use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::redis::{RedisServer, Reply};
use leasehold_testkit::{Proc, eventually};
use rustix::process::{Pid, Signal, kill_process};

use crate::common::{Bench, SOON, finish_started};

/// It ends when the file `go` exists.
const JOB: &str = "echo >>began; until [ -e go ]; do sleep 0.05; done";

struct Scene {
    bench: Bench,
    proxy: Proxy,
    url: String,
    server: RedisServer,
}

impl Scene {
    fn new() -> Self {
        let server = RedisServer::plain().expect("a server");
        let proxy = server.proxy().expect("a proxy");
        Scene { bench: Bench::new(), url: server.url_at(proxy.addr(), None), proxy, server }
    }

    /// Starts the program, with its messages in the file `log`.
    fn start(&self, log: &str, args: &[&str]) -> Proc {
        let log = std::fs::File::create(self.bench.scratch.join(log)).expect("created");
        let mut program = self.bench.program();
        program.env("LEASEHOLD_STORE", &self.url).env("L", env!("CARGO_BIN_EXE_leasehold"));
        Proc::spawn(program.args(args).stderr(log)).expect("it starts")
    }

    #[track_caller]
    fn exits_with(&self, code: i32, log: &str, run: Proc) {
        assert_eq!(finish_started(run).code, code, "{}", self.bench.scratch.read(log));
    }

    fn cut_off(&self) {
        self.bench.written("began");
        self.proxy.refuse();
        self.proxy.reset();
    }

    /// Lets the job end while the store refuses connections.
    fn end_job_in_an_outage(&self) {
        self.cut_off();
        std::fs::write(self.bench.path("go"), "").expect("written");
    }

    #[track_caller]
    fn wait_until_said(&self, log: &str, text: &str) {
        eventually(SOON, text, || self.bench.scratch.read(log).contains(text).then_some(()));
    }

    fn runs(&self) -> usize {
        self.bench.scratch.read("began").lines().count()
    }
}

#[test]
fn a_job_is_recorded_after_its_lease_has_expired_and_keeps_its_exit_code() {
    let scene = Scene::new();
    let job = ["run", "--ttl", "3s", "--once-for", "k", "j", "-c", JOB];
    let holder = scene.start("holder", &job);
    scene.bench.written("began");
    let waiter = scene.start("waiter", &job);
    scene.bench.wait_for_waiters(&scene.url, "j", 1);
    scene.end_job_in_an_outage();
    scene.wait_until_said("holder", "waiting for the record of the finished work under \"j\"");
    // A plain run says this after its operation timeout, when it used to give up.
    scene.wait_until_said("waiter", "waiting for a connection");
    scene.proxy.accept();
    scene.exits_with(0, "holder", holder);
    scene.exits_with(0, "waiter", waiter);
    assert_eq!(scene.runs(), 1);
}

#[test]
fn a_run_says_that_it_waits_for_its_release_and_frees_the_name() {
    let scene = Scene::new();
    let run = scene.start("log", &["run", "--json", "--ttl", "10m", "j", "-c", &format!("{JOB}; exit 3")]);
    scene.end_job_in_an_outage();
    scene.wait_until_said("log", r#""write":"release""#);
    scene.proxy.accept();
    scene.exits_with(3, "log", run);
    scene.exits_with(0, "next", scene.start("next", &["run", "-n", "j", "true"]));
}

#[test]
fn a_signal_ends_the_wait_for_a_release_and_for_a_record() {
    for (options, awaited, code) in [(&[][..], "the release", 0), (&["--once-for", "k"], "the record", 70)] {
        let scene = Scene::new();
        let run = scene.start("log", &[&["run", "--ttl", "10m"], options, &["j", "-c", JOB]].concat());
        scene.end_job_in_an_outage();
        scene.wait_until_said("log", &format!("waiting for {awaited}"));
        let began = Instant::now();
        assert!(run.signal(Signal::TERM));
        scene.exits_with(code, "log", run);
        assert!(began.elapsed() < SOON, "{awaited}");
    }
}

#[test]
fn a_stop_during_an_outage_does_not_wait_for_its_end() {
    for command in ["run", "elect"] {
        let scene = Scene::new();
        let run =
            scene.start("log", &[command, "--ttl", "10m", "j", "-c", &format!("trap 'exit 0' TERM; {JOB}")]);
        scene.cut_off();
        let began = Instant::now();
        assert!(run.signal(Signal::TERM));
        scene.exits_with(0, "log", run);
        assert!(began.elapsed() < SOON, "{command}");
    }
}

#[test]
fn a_given_timeout_ends_the_waits_for_a_release_a_record_and_the_store() {
    let short = ["--op-timeout", "2s", "run"];
    for (options, code) in [(&["--ttl", "10m"][..], 0), (&["--ttl", "4s", "--once-for", "k"], 70)] {
        let scene = Scene::new();
        let holder = scene.start("holder", &[&short, options, &["j", "-c", JOB]].concat());
        scene.bench.written("began");
        let waiter = scene.start("waiter", &[&short[..], &["j", "true"]].concat());
        scene.bench.wait_for_waiters(&scene.url, "j", 1);
        scene.end_job_in_an_outage();
        let began = Instant::now();
        scene.exits_with(code, "holder", holder);
        scene.exits_with(69, "waiter", waiter);
        assert!(began.elapsed() < SOON, "{options:?}");
    }
}

#[test]
fn a_finished_step_is_recorded_although_the_outage_stops_its_job() {
    let scene = Scene::new();
    let script = format!(r#""$L" step j mail -- sh -c '{JOB}'"#);
    let job = ["run", "--ttl", "4s", "--steps", "billing", "j", "-c", &script];
    let first = scene.start("first", &job);
    scene.end_job_in_an_outage();
    // Only the wrapper is left by then, and it has begun to write the record itself.
    eventually(SOON, "the job is stopped", || (first.living().len() == 1).then_some(()));
    scene.proxy.accept();
    scene.exits_with(76, "first", first);
    scene.exits_with(0, "second", scene.start("second", &job));
    assert_eq!(scene.runs(), 1, "{}", scene.bench.scratch.read("first"));
}

#[test]
fn a_hangup_does_not_end_the_wait_for_a_record() {
    let scene = Scene::new();
    let run = scene.start("log", &["run", "--ttl", "10m", "--once-for", "k", "j", "-c", JOB]);
    scene.end_job_in_an_outage();
    scene.wait_until_said("log", "waiting for the record");
    assert!(run.signal(Signal::HUP));
    // Longer than a stop would take.
    std::thread::sleep(Duration::from_secs(8));
    scene.proxy.accept();
    scene.exits_with(0, "log", run);
}

#[test]
fn a_stop_as_the_store_returns_repeats_no_step_of_a_periodic_job() {
    let scene = Scene::new();
    let script = format!(r#""$L" step j mail -- sh -c 'echo >>mailed'; {JOB}"#);
    let job = |key| ["run", "--steps", "billing", "--once-for", key, "j", "-c", &script];
    let first = scene.start("first", &job("k"));
    scene.end_job_in_an_outage();
    scene.wait_until_said("first", "waiting for the record");
    assert!(first.signal(Signal::TERM));
    // Further attempts fail, and the one that succeeds is slow.
    std::thread::sleep(Duration::from_secs(2));
    scene.proxy.black_hole();
    scene.proxy.accept();
    std::thread::sleep(Duration::from_millis(1_200));
    scene.proxy.heal();
    scene.exits_with(0, "first", first);
    for (key, mails) in [("k", 1), ("next", 2)] {
        scene.exits_with(0, key, scene.start(key, &job(key)));
        assert_eq!(scene.bench.scratch.read("mailed").lines().count(), mails, "{key}");
    }
}

#[test]
fn a_crash_between_the_record_and_the_logs_deletion_costs_the_next_period_no_step() {
    for (option, periods) in [("--once-per", ["1s", "1s"]), ("--once-for", ["k", "next"])] {
        let scene = Scene::new();
        let script =
            format!(r#"echo $LEASEHOLD_TOKEN >token; "$L" step j mail -- sh -c 'echo >>mailed'; {JOB}"#);
        let job = |period| ["run", "--ttl", "10m", "--steps", "billing", option, period, "j", "-c", &script];
        let first = scene.start("first", &job(periods[0]));
        scene.end_job_in_an_outage();
        scene.wait_until_said("first", "waiting for the record");
        // Only the deletion lists the name's values.
        scene.server.must(["ACL", "SETUSER", "default", "-hkeys"]);
        scene.proxy.accept();
        eventually(SOON, "the deletion is denied", || {
            (scene.server.must(["ACL", "LOG"]) != Reply::Array(Vec::new())).then_some(())
        });
        drop(first);
        scene.server.must(["ACL", "SETUSER", "default", "+hkeys"]);
        let force = [
            "force-release",
            "j",
            "--token",
            &scene.bench.written("token"),
            "--keep-for=0",
            "--reason=crashed",
        ];
        scene.exits_with(0, "freed", scene.start("freed", &force));
        scene.exits_with(0, "next", scene.start("next", &job(periods[1])));
        assert_eq!(scene.bench.scratch.read("mailed").lines().count(), 2, "{option}");
    }
}

#[test]
fn a_nested_run_does_not_keep_its_job_waiting_for_a_release() {
    let scene = Scene::new();
    let script = format!(r#""$L" run --ttl 10m inner -c '{JOB}' && echo >ended"#);
    let run = scene.start("log", &["run", "--ttl", "10m", "outer", "-c", &script]);
    scene.end_job_in_an_outage();
    scene.bench.written("ended");
    scene.proxy.accept();
    scene.exits_with(0, "log", run);
}

#[test]
fn a_step_that_was_given_up_does_not_replace_the_record_of_its_repeat() {
    let scene = Scene::new();
    let script = format!(
        r#""$L" step -o j id -- sh -c '{JOB}; echo first' >/dev/null & echo $! >pid
        until [ -e back ]; do sleep 0.05; done; "$L" step -o j id -- echo second >/dev/null; exit 3"#
    );
    let run = scene.start("log", &["run", "--ttl", "10m", "--steps", "billing", "j", "-c", &script]);
    scene.end_job_in_an_outage();
    scene.wait_until_said("log", "waiting for the record");
    let step = scene.bench.scratch.read("pid").trim().parse().ok().and_then(Pid::from_raw).expect("a pid");
    kill_process(step, Signal::KILL).expect("it is running");
    scene.proxy.accept();
    std::fs::write(scene.bench.path("back"), "").expect("written");
    scene.exits_with(3, "log", run);
    let resumed = ["run", "--steps", "billing", "j", "-c", r#""$L" step -o j id -- echo third >output"#];
    scene.exits_with(0, "resumed", scene.start("resumed", &resumed));
    assert_eq!(scene.bench.scratch.read("output"), "second\n");
}

#[test]
fn a_step_that_starts_during_an_outage_waits_for_the_store() {
    let scene = Scene::new();
    let script = format!(r#"{JOB}; "$L" step j mail -- touch mailed"#);
    let run = scene.start("log", &["run", "--ttl", "10m", "--steps", "billing", "j", "-c", &script]);
    scene.end_job_in_an_outage();
    scene.wait_until_said("log", "waiting for a connection");
    scene.proxy.accept();
    scene.exits_with(0, "log", run);
    assert!(scene.bench.exists("mailed"));
}

#[test]
fn a_demoted_redis_primary_is_waited_out_and_a_replica_is_still_a_mistake() {
    let (scene, other) = (Scene::new(), RedisServer::plain().expect("a server"));
    scene.server.must(["REPLICAOF", "127.0.0.1", &other.port().to_string()]);
    let began = Instant::now();
    scene.exits_with(78, "plain", scene.start("plain", &["run", "j", "true"]));
    assert!(began.elapsed() < Duration::from_secs(5), "a first connection is not retried");
    // The promotion delays them by one TTL.
    let patient = [
        ("wait", &["run", "--ttl=4s", "-w", "1h", "a", "true"][..]),
        ("elect", &["elect", "--ttl=4s", "b", "true"]),
    ];
    let patient = patient.map(|(log, args)| (log, scene.start(log, args)));
    let short = scene.start("short", &["--op-timeout", "1s", "run", "-w", "2s", "j", "true"]);
    scene.exits_with(78, "short", short);
    patient.iter().for_each(|(log, _)| scene.wait_until_said(log, "this server is a replica"));
    scene.server.must(["REPLICAOF", "NO", "ONE"]);
    for (log, run) in patient {
        scene.exits_with(0, log, run);
    }
}
