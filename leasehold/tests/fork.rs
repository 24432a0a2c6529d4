//! Real forks without exec. It is one test in its own binary, because another test's thread could hold a lock of std at a fork.

#![cfg(all(target_os = "linux", feature = "sqlite"))]

use std::collections::HashSet;
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use leasehold::blocking::{self, Lease, LeaseClient};
use leasehold::{Error, ErrorKind, LeaseState, LostCause, Watchdog, fork_count};

const LIMIT: Duration = Duration::from_secs(30);
const INHERITED: LeaseState = LeaseState::Lost(LostCause::Inherited);

/// Runs `work` in a child, and fails if it panics or hangs. The parent gets `value` back.
#[allow(unsafe_code, reason = "std cannot fork")]
#[track_caller]
fn in_child<T>(value: T, work: impl FnOnce(T)) -> T {
    unsafe extern "C" {
        fn fork() -> i32;
        fn waitpid(pid: i32, status: *mut i32, options: i32) -> i32;
        safe fn alarm(seconds: u32) -> u32;
        safe fn _exit(code: i32) -> !;
    }
    // SAFETY: the child runs only the code under test, and never returns.
    let pid = unsafe { fork() };
    assert!(pid >= 0, "{}", std::io::Error::last_os_error());
    if pid == 0 {
        alarm(LIMIT.as_secs() as u32);
        // The harness's capture of the output would end with the child.
        std::panic::set_hook(Box::new(|panic| drop(writeln!(std::io::stderr(), "{panic}"))));
        _exit(catch_unwind(AssertUnwindSafe(|| work(value))).is_err().into());
    }
    let mut status = 0;
    // SAFETY: `status` outlives the call.
    assert_eq!(unsafe { waitpid(pid, &raw mut status, 0) }, pid);
    assert_eq!(status, 0, "the child panicked (256) or hung (14)");
    value
}

/// Waits until no thread starts or ends, because std holds a lock then.
fn settle() {
    let is_asleep = |task: std::fs::DirEntry| {
        std::fs::read_to_string(task.path().join("stat")).is_ok_and(|stat| stat.contains(") S "))
    };
    let began = Instant::now();
    loop {
        let tasks = std::fs::read_dir("/proc/self/task").expect("procfs").flatten();
        if tasks.map(is_asleep).filter(|is_asleep| !is_asleep).count() == 1 {
            return;
        }
        assert!(began.elapsed() < LIMIT, "other threads keep running");
        std::thread::yield_now();
    }
}

fn open(url: &str) -> LeaseClient {
    blocking::client(url).expect("a store")
}

fn sqlite(directory: &Path, name: &str) -> String {
    format!("sqlite://{}/{name}.db", directory.display())
}

fn hold(client: &LeaseClient, name: &str) -> Lease {
    client.lock(name).acquire().expect("a free name")
}

fn assert_works(url: &str) {
    let client = open(url);
    let lease = hold(&client, "child");
    lease.renew().expect("held");
    let seen = client.inspect_str("child").expect("a response");
    let pid = std::process::id().to_string();
    assert!(seen.holders[0].info.meta().any(|entry| entry == ("pid", pid.as_str())), "{seen:?}");
    lease.complete().expect("held");
}

fn assert_refused(url: &str) {
    let error = blocking::client(url).expect_err("it cannot cross a fork");
    assert!(error.to_string().contains("at the fork"), "{error}");
}

fn a_child_leaves_inherited_leases_alone(url: &str, other: &str) {
    let (client, forks) = (open(url), fork_count());
    let leases = ["released", "completed", "dropped"].map(|name| hold(&client, name));
    settle();
    let (_client, leases) = in_child((client, leases), |(client, [released, completed, dropped])| {
        assert!(fork_count() > forks);
        assert_eq!(dropped.check().expect_err("inherited").state, INHERITED);
        assert_eq!(dropped.remaining(), Duration::ZERO);
        assert_eq!(*dropped.states().borrow(), INHERITED);
        assert!(dropped.cancelled().is_cancelled());
        assert_eq!(dropped.wait_lost(LIMIT).expect("lost").state, INHERITED);
        assert!(dropped.run(async {}).now_or_never().expect("at once").is_err());
        assert!(dropped.renew().is_err());
        assert!(matches!(released.release(), Err(Error::Lost(over)) if over.state == INHERITED));
        assert_eq!(completed.complete().expect_err("inherited").state, INHERITED);
        let Err(Error::Backend(error)) = client.lock("new").acquire() else { panic!("not refused") };
        assert!(!error.is_outage() && error.message().contains("new client"), "{error}");
        assert!(client.inspect_str("dropped").is_err());
        assert_eq!(client.shutdown(LIMIT), 0);
        drop((dropped, client));
        assert_refused(url);
        assert_works(other);
    });
    for lease in leases {
        lease.release().expect("held");
    }
}

fn a_child_opens_a_file_that_its_parent_has_closed(url: &str) {
    let client = open(url);
    hold(&client, "parent").complete().expect("held");
    assert_eq!(client.shutdown(LIMIT), 0);
    settle();
    in_child((), |()| assert_works(url));
}

fn a_child_refuses_and_drops_an_inherited_watchdog() {
    let watchdog = Watchdog::start().expect("threads");
    settle();
    in_child(watchdog, |watchdog| {
        let connected = leasehold::connect("memory://new", &watchdog).now_or_never().expect("at once");
        assert_eq!(connected.expect_err("inherited").kind(), ErrorKind::ConfigInvalid);
    });
}

fn siblings_draw_different_values(directory: &Path) {
    // Seeds this thread's generator before the forks.
    leasehold::backend::unique_u64();
    settle();
    let drawn = ["first", "second"].map(|name| {
        let path = directory.join(name);
        in_child((), |()| {
            let text = format!("{} {}", leasehold::backend::unique_u64(), fastrand::u64(..));
            std::fs::write(&path, text).expect("a file");
        });
        std::fs::read_to_string(path).expect("a file")
    });
    assert_eq!(drawn.iter().flat_map(|text| text.split(' ')).collect::<HashSet<_>>().len(), 4);
}

fn children_work_while_other_threads_acquire(url: &str, forks: u32, other: impl Fn(u32) -> String) {
    let (client, is_done, started) = (open(url), AtomicBool::new(false), Barrier::new(3));
    let lease = hold(&client, "kept");
    // This makes SQLite start its reader's thread.
    client.inspect_str("kept").expect("a response");
    settle();
    std::thread::scope(|scope| {
        for name in ["a", "b"] {
            let (client, is_done, started) = (&client, &is_done, &started);
            scope.spawn(move || {
                started.wait();
                while !is_done.load(Ordering::Relaxed) {
                    client.lock(name).try_run(|_| ()).expect("a free name");
                }
            });
        }
        started.wait();
        let forked = catch_unwind(AssertUnwindSafe(|| {
            (0..forks).fold(lease, |lease, fork| {
                in_child(lease, |lease| {
                    assert!(lease.complete().is_err() && client.lock("a").try_acquire().is_err());
                    assert_works(&other(fork));
                })
            })
        }));
        is_done.store(true, Ordering::Relaxed);
        forked.expect("every child works").complete().expect("still held");
    });
}

#[test]
fn a_forked_child_uses_only_its_own_clients() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = |name: &str| sqlite(directory.path(), name);
    a_child_leaves_inherited_leases_alone("memory://parent", "memory://child");
    a_child_leaves_inherited_leases_alone(&file("parent"), &file("child"));
    a_child_opens_a_file_that_its_parent_has_closed(&file("closed"));
    a_child_refuses_and_drops_an_inherited_watchdog();
    siblings_draw_different_values(directory.path());
    children_work_while_other_threads_acquire("memory://busy", 200, |_| "memory://child".to_owned());
    children_work_while_other_threads_acquire(&file("busy"), 20, |fork| file(&format!("child-{fork}")));
}
