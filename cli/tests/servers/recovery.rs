//! The recovery delay, on a Redis that is killed and restarts from a snapshot.

#![cfg(feature = "redis")]

use std::os::unix::net::UnixDatagram;
use std::time::{Duration, Instant};

use leasehold::{Error, ErrorKind};
use leasehold_testkit::redis::{Keep, Persistence, RedisOptions, RedisServer};
use leasehold_testkit::{Proc, eventually};
use rustix::process::Signal;

use crate::common::{Bench, Ran, SOON, field, finish_started};

/// Long enough for all the commands of a test to start within the delay.
const TTL: Duration = Duration::from_secs(6);
const TTL_FLAG: &str = "--ttl=6s";
const WARNING: &str = "warning: waiting for the recovery delay";

/// A store whose snapshot has no holder.
struct Store {
    bench: Bench,
    server: RedisServer,
}

impl Store {
    fn new() -> Self {
        let server = RedisOptions::new().persistence(Persistence::Snapshot).start().expect("a server");
        let store = Store { bench: Bench::new(), server };
        store.succeed(&["run", "-n", "earlier", "true"]);
        store.server.must(["SAVE"]);
        store
    }

    /// Returns a time before the new server's start.
    fn crash(&self) -> Instant {
        let crashed = Instant::now();
        self.server.restart(Keep::Data).expect("it starts");
        crashed
    }

    /// Starts the program, with its messages in the file `log`.
    fn start(&self, log: &str, args: &[&str]) -> Proc {
        let log = std::fs::File::create(self.bench.scratch.join(log)).expect("created");
        let mut program = self.bench.program();
        Proc::spawn(program.env("LEASEHOLD_STORE", self.server.url()).args(args).stderr(log))
            .expect("it starts")
    }

    fn finish(&self, log: &str, run: Proc) -> Ran {
        let ran = finish_started(run);
        Ran { stderr: self.bench.scratch.read(log), ..ran }
    }

    #[track_caller]
    fn succeed(&self, args: &[&str]) -> Ran {
        let ran = self.finish("log", self.start("log", args));
        assert_eq!(ran.code, 0, "{ran:?}");
        ran
    }

    #[track_caller]
    fn until_warned(&self, log: &str) {
        eventually(SOON, "it reports the delay", || {
            self.bench.scratch.read(log).contains(WARNING).then_some(())
        });
    }
}

#[track_caller]
fn assert_warned_once(ran: &Ran) {
    let warnings: Vec<_> = ran.stderr.lines().filter(|line| line.contains(WARNING)).collect();
    let is_helpful = |line: &str| line.contains("for another ") && line.contains("recovery_delay=0");
    assert!(matches!(warnings[..], [line] if is_helpful(line)), "{ran:?}");
}

#[test]
fn every_kind_of_run_waits_out_the_delay_whatever_its_wait() {
    let store = Store::new();
    let crashed = store.crash();
    let runs = [
        ("try", &["run", "-n", "-E0"][..]),
        ("short", &["run", "-w", "100ms"]),
        ("plain", &["run", "--op-timeout=2s"]),
        ("reader", &["run", "-n", "--shared"]),
        ("permits", &["run", "-w", "100ms", "--limit=3", "--permits=2"]),
        ("period", &["run", "-n", "--once-per=1d"]),
        ("steps", &["run", "-n", "--once-for=key", "--steps=job"]),
        ("leader", &["elect", "-n"]),
    ]
    .map(|(name, args)| {
        (name, store.start(name, &[args, &[TTL_FLAG, name, "-c", "echo ran | tee -a jobs"]].concat()))
    });
    store.bench.written("jobs");
    assert!(crashed.elapsed() >= TTL, "a job started after {:?}", crashed.elapsed());
    for (log, run) in runs {
        let ran = store.finish(log, run);
        assert_eq!(
            (ran.code, ran.stdout.as_str(), ran.stderr.lines().count()),
            (0, "ran\n", 1),
            "{log}: {ran:?}"
        );
        assert_warned_once(&ran);
    }
}

#[test]
fn the_opt_out_of_the_warning_skips_the_delay() {
    let store = Store::new();
    store.crash();
    let url = format!("{}?recovery_delay=0", store.server.url());
    assert_eq!(store.succeed(&["--store", &url, "run", "-n", "--ttl=10m", "j", "true"]).stderr, "");
}

#[test]
fn one_of_two_hosts_runs_the_job_and_the_other_still_has_its_wait() {
    let store = Store::new();
    store.crash();
    let job = "echo up >up; until [ -e end ]; do sleep 0.05; done";
    let args = ["run", "--json", "-w", "2s", "-E7", TTL_FLAG, "j", "-c", job];
    let mut runs = ["one", "two"].map(|log| (log, store.start(log, &args)));
    store.bench.written("up");
    eventually(SOON, "the other host gives up", || {
        runs.iter_mut().find_map(|(_, run)| run.try_wait().expect("a child"))
    });
    std::fs::write(store.bench.scratch.join("end"), "").expect("written");
    let mut ends = runs.map(|(log, run)| store.finish(log, run));
    ends.sort_by_key(|ran| ran.code);
    assert_eq!([ends[0].code, ends[1].code], [0, 7], "{ends:?}");
    for ran in &ends {
        let events = |event: &str| -> Vec<&str> {
            ran.stderr.lines().filter(|line| field(line, "event").as_deref() == Some(event)).collect()
        };
        let [delay] = events("recovery_delay")[..] else { panic!("{ran:?}") };
        let left: u64 = field(delay, "remaining_ms").expect("a field").parse().expect("a number");
        assert!((1..7_000).contains(&left) && field(delay, "lease").as_deref() == Some("j"), "{delay}");
        assert!(ran.code == 0 || !events("waiting").is_empty(), "the delay has used up the wait: {ran:?}");
    }
}

#[test]
fn a_waiter_does_not_start_beside_a_holder_that_the_store_forgot() {
    let store = Store::new();
    let job = "echo $$ >holder; exec sleep 60";
    let holder = store.start("first", &["run", TTL_FLAG, "j", "-c", job]);
    let pid = store.bench.written("holder");
    let waiter = store.start("second", &["run", TTL_FLAG, "j", "-c", &format!("! kill -0 {pid}")]);
    store.bench.wait_for_waiters(&store.server.url(), "j", 1);
    let crashed = store.crash();
    let ran = store.finish("second", waiter);
    assert!(ran.code == 0 && crashed.elapsed() >= TTL, "{ran:?}");
    assert_warned_once(&ran);
    assert_eq!(store.finish("first", holder).code, 76);
}

#[test]
fn inspect_names_the_restart() {
    let store = Store::new();
    assert!(!store.succeed(&["inspect", "j"]).stdout.contains("may have forgotten"));
    store.crash();
    let ran = store.succeed(&["inspect", "j"]);
    assert!(ran.stdout.contains("cause     The server started or failed over about"), "{ran:?}");
}

#[test]
fn a_signal_ends_the_wait() {
    let store = Store::new();
    store.crash();
    for args in [&["run", "-n", "--ttl=10m", "j", "true"][..], &["acquire", "-n", "--for=10m", "j"]] {
        let run = store.start("log", args);
        store.until_warned("log");
        assert!(run.signal(Signal::TERM));
        let ran = store.finish("log", run);
        assert_eq!((ran.code, ran.stdout.as_str()), (143, ""), "{ran:?}");
    }
}

#[test]
fn the_end_of_the_parent_ends_the_wait() {
    let store = Store::new();
    store.crash();
    let script = format!("\"$0\" \"$@\" 2>log & until grep -qs '{WARNING}' log; do sleep 0.05; done");
    let mut parent = store.bench.program_around(&["sh", "-c", &script, env!("CARGO_BIN_EXE_leasehold")]);
    parent.args(["--store", &store.server.url(), "run", "-n", "--die-with-parent", "--ttl=10m", "j", "true"]);
    Proc::spawn(&mut parent).expect("it starts").wait_gone(SOON, "the run ends with its parent");
    let log = store.bench.scratch.read("log");
    assert!(log.contains("(--die-with-parent): nothing was started"), "{log}");
}

#[test]
fn a_standby_is_ready_during_the_delay() {
    let store = Store::new();
    store.crash();
    let manager = UnixDatagram::bind(store.bench.path("notify")).expect("a socket");
    manager.set_read_timeout(Some(SOON)).expect("a socket");
    let mut unit = store.bench.program();
    unit.env("NOTIFY_SOCKET", store.bench.path("notify"));
    unit.args(["--store", &store.server.url(), "elect", "--ttl=10m", "j", "true"]);
    let elect = Proc::spawn(&mut unit).expect("it starts");
    let mut bytes = [0; 1024];
    let length = manager.recv(&mut bytes).expect("a notification");
    let message = String::from_utf8_lossy(&bytes[..length]);
    assert!(message.contains("READY=1") && message.contains("STATUS=Waiting for the store"), "{message}");
    assert!(elect.signal(Signal::TERM));
    assert_eq!(finish_started(elect).code, 143);
}

#[test]
fn the_commands_of_operators_wait_too() {
    let store = Store::new();
    store.crash();
    let runs = [
        ("reset", &["reset-periods", "job"][..]),
        ("gc", &["gc", "--forget", "fenced"]),
        ("doctor", &["doctor", TTL_FLAG]),
    ]
    .map(|(log, args)| (log, store.start(log, args)));
    for (log, run) in runs {
        let ran = store.finish(log, run);
        // The doctor warns of a server with snapshots.
        assert!(ran.code == 0 || (log, ran.code) == ("doctor", 1), "{ran:?}");
        assert_warned_once(&ran);
    }
}

#[test]
fn the_conformance_suite_needs_no_delay() {
    let store = Store::new();
    store.crash();
    store.succeed(&["conformance", "--filter", "mutex/"]);
}

/// The target keeps a name for the rest of its minimum hold, and needs a grant for that.
#[cfg(feature = "sqlite")]
#[test]
fn a_migration_waits_for_its_target() {
    let store = Store::new();
    let (from, to) = (store.bench.url(), store.server.url());
    store.succeed(&["--store", &from, "run", "j", "true"]);
    let migrate =
        |step| store.succeed(&["migrate", step, "--from", &from, "--to", &to, "--accept=durability", "-w1s"]);
    migrate("start");
    store.server.must(["SAVE"]);
    store.succeed(&["--store", &from, "run", "--min-hold=15s", "j", "true"]);
    store.crash();
    assert_warned_once(&migrate("finish"));
}

#[test]
fn a_recipe_of_the_library_waits_or_is_unavailable() {
    let store = Store::new();
    let crashed = store.crash();
    let client = leasehold::blocking::client(&store.server.url()).expect("a client");
    // Each returns whether its work ran.
    let recipes = |ttl: Duration, wait: Duration| -> Vec<Result<bool, Error>> {
        let lock = |name: &str| client.lock(name).ttl(ttl).wait(wait);
        let calls: [&(dyn Fn() -> Result<bool, Error> + Sync); 7] = [
            &|| lock("plain").run(|_| true),
            &|| lock("reader").shared().run(|_| true),
            &|| lock("permits").limit(3).permits(2).run(|_| true),
            &|| lock("period").once_per(Duration::from_secs(3600)).run(|_| Ok(())).map(|ran| ran.is_some()),
            &|| lock("key").once_for("key").run(|_| Ok(())).map(|ran| ran.is_some()),
            &|| client.lock_all(["a", "b"]).ttl(ttl).wait(wait).run(|_| true),
            &|| client.election("leader").ttl(ttl).wait(wait).run(|_| true),
        ];
        std::thread::scope(|scope| {
            // Two at a time, because the second task of a client waits in a local queue.
            let threads: Vec<_> = calls.into_iter().chain(calls).map(|call| scope.spawn(call)).collect();
            threads.into_iter().map(|thread| thread.join().expect("no panic")).collect()
        })
    };
    for wait in [Duration::ZERO, Duration::from_millis(200)] {
        let detached = client.lock("detached").wait(wait).acquire_detached(TTL).map(|_| true);
        for (index, result) in recipes(TTL * 10, wait).into_iter().chain([detached]).enumerate() {
            let Err(Error::Backend(error)) = &result else { panic!("call {index}: {result:?}") };
            assert!(error.kind() == ErrorKind::Unavailable && error.recovers_in().is_some(), "{error:#?}");
        }
    }
    let ran: Result<Vec<bool>, Error> = recipes(TTL, Duration::MAX).into_iter().collect();
    let skipped = ran.expect("all have waited").into_iter().filter(|has_run| !has_run).count();
    assert_eq!(skipped, 2, "only the second run of the period and of the key");
    assert!(crashed.elapsed() >= TTL);
}

/// The quickest of the chaos tests. `cargo xtask test failovers` has the others.
#[test]
fn no_jobs_overlap_after_a_restart_of_redis() {
    assert_eq!(crate::forgetting::overlaps_after_a_restart_of_redis(""), [""; 0]);
}
