//! Goal: losses are told, and renewals sent, as promptly as the machine allows.
//!
//! Method: a bare timer of the same clock, on a thread of its own, beside the watchdog. What a busy machine does hits both, and
//! may hit one alone: so the best of a few rounds is judged, which a delay of our own would spoil as well.

use std::collections::HashMap;
use std::future::Future;
use std::io::{BufRead, BufReader};
use std::pin::Pin;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use leasehold_core::{
    BootTime, Clock, Lease, LeaseClient, LeaseName, LeaseState, LostCause, MemoryBackend, Settings,
    SystemClock, TryAcquire, Wait, Watchdog,
};

use crate::moody::Moody;

const MS: fn(u64) -> Duration = Duration::from_millis;
/// How much later than a bare timer a loss may be told.
const LATER_MAX: Duration = Duration::from_millis(1);
const ROUNDS: usize = 5;
/// A busy machine may hold up the latest loss of a round alone, again and again: it gets so many rounds.
const ROUNDS_MAX: usize = 12;
/// What makes this program the one that is stopped.
const STOPPED: &str = "LEASEHOLD_TEST_STOPPED";

fn now() -> BootTime {
    SystemClock.now()
}

fn runtime(workers: usize) -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(workers).enable_all().build().expect("runtime")
}

/// Notes when it is woken.
#[derive(Default)]
struct Woken(AtomicU64);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        let _ = self.0.compare_exchange(0, now().as_nanos(), Ordering::SeqCst, Ordering::SeqCst);
    }
}

type Losing = Pin<Box<dyn Future<Output = ()>>>;

/// Leases that nobody renews, with their deadlines, and when the loss of each was told.
struct Doomed {
    leases: Vec<(Arc<Lease>, BootTime)>,
    told: Vec<(Arc<Woken>, Losing)>,
}

impl Doomed {
    fn hold(client: &LeaseClient, count: usize, apart: Duration, ttl: Duration) -> Self {
        let runtime = runtime(1);
        let settings = Settings::new().ttl(ttl).fixed();
        let (mut leases, mut told) = (Vec::new(), Vec::new());
        for i in 0..count {
            let name: LeaseName = format!("n{}-{i}", now().as_nanos()).parse().expect("legal");
            let Ok(TryAcquire::Granted(lease)) = runtime.block_on(client.try_acquire(&name, &settings))
            else {
                panic!("{name} is free")
            };
            let (until, lease) = (lease.valid_until().expect("held"), Arc::new(lease));
            let (woken, watched) = (Arc::<Woken>::default(), Arc::clone(&lease));
            let mut lost: Losing = Box::pin(async move { drop(watched.lost().await) });
            let waker = Waker::from(Arc::clone(&woken));
            assert!(lost.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
            leases.push((lease, until));
            told.push((woken, lost));
            std::thread::sleep(apart); // so that each deadline is one of its own
        }
        Doomed { leases, told }
    }

    /// When each loss was told, once all were.
    fn told_at(&self) -> Vec<BootTime> {
        let limit = now() + Duration::from_secs(20);
        while self.told.iter().any(|(woken, _)| woken.0.load(Ordering::SeqCst) == 0) {
            assert!(now() < limit, "a loss was not told");
            std::thread::sleep(MS(5));
        }
        self.told.iter().map(|(woken, _)| BootTime::from_nanos(woken.0.load(Ordering::SeqCst))).collect()
    }
}

/// All but the latest thousandth, and the middle.
fn quantiles(mut late: Vec<Duration>) -> (Duration, Duration) {
    late.sort_unstable();
    (late[late.len() / 2], late[(late.len() * 999).div_ceil(1000) - 1])
}

#[test]
fn a_loss_is_told_no_later_than_a_bare_timer_fires() {
    let watchdog = Watchdog::start().expect("watchdog");
    let client = LeaseClient::new(MemoryBackend::new(watchdog.context()), &watchdog);
    // How much later than the bare timer, in the best round.
    let (mut median, mut latest) = (Duration::MAX, Duration::MAX);
    for _ in 0..ROUNDS_MAX {
        let doomed = Doomed::hold(&client, 1_000, Duration::from_micros(300), MS(1_500));
        let deadlines: Vec<BootTime> = doomed.leases.iter().map(|(_, until)| *until).collect();
        let bare = std::thread::spawn({
            let deadlines = deadlines.clone();
            move || {
                let alarm = SystemClock.alarm().expect("a timer");
                let fired = deadlines.iter().map(|until| {
                    while now() < *until {
                        alarm.wait(*until);
                    }
                    now().since(*until)
                });
                fired.collect::<Vec<_>>()
            }
        });
        let bare = quantiles(bare.join().expect("a timer"));
        let told = doomed.told_at();
        assert!(told.iter().zip(&deadlines).all(|(at, until)| at >= until), "told before its deadline");
        let ours = quantiles(told.iter().zip(&deadlines).map(|(at, until)| at.since(*until)).collect());
        println!("after the deadline, median and p99.9: told {ours:?}, a bare timer {bare:?}");
        median = median.min(ours.0.saturating_sub(bare.0));
        latest = latest.min(ours.1.saturating_sub(bare.1));
        if median.max(latest) <= LATER_MAX {
            break;
        }
    }
    assert!(median <= LATER_MAX, "the median is {median:?} later than a bare timer in the best round");
    assert!(latest <= LATER_MAX, "p99.9 is {latest:?} later than a bare timer in the best round");
}

/// Not a test of its own: the process that is stopped.
#[test]
fn stopped() {
    if std::env::var_os(STOPPED).is_none() {
        return;
    }
    let watchdog = Watchdog::start().expect("watchdog");
    let client = LeaseClient::new(MemoryBackend::new(watchdog.context()), &watchdog);
    for _ in 0..ROUNDS {
        let doomed = Doomed::hold(&client, 10, Duration::ZERO, MS(700));
        let until = doomed.leases[0].1;
        let bare = std::thread::spawn(move || {
            let alarm = SystemClock.alarm().expect("a timer");
            while now() < until {
                alarm.wait(until);
            }
            now()
        });
        println!("\nheld");
        let bare = bare.join().expect("a timer");
        let last = doomed.told_at().into_iter().max().expect("some");
        println!("\ntold {} {}", bare.since(until).as_micros(), last.since(bare).as_micros());
    }
}

/// Runs a test of this program as the process that is stopped. Returns it, and what sends it a signal.
fn to_be_stopped(test: &str) -> (Child, impl Fn(&str)) {
    let child = Command::new(std::env::current_exe().expect("this test"))
        .args(["--exact", test, "--nocapture", "--test-threads=1"])
        .env(STOPPED, "1")
        .stdout(Stdio::piped())
        .spawn()
        .expect("this test");
    let pid = child.id();
    (child, move |name: &str| {
        let sent = Command::new("sh").args(["-c", &format!("kill -{name} {pid}")]).status();
        assert!(sent.is_ok_and(|status| status.success()), "SIG{name}");
    })
}

#[test]
fn the_first_check_after_sigcont_reports_the_pause() {
    const TTL: Duration = Duration::from_secs(2);
    if std::env::var_os(STOPPED).is_none() {
        let (mut child, signal) =
            to_be_stopped(leasehold_testkit::test_name!("the_first_check_after_sigcont_reports_the_pause"));
        let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines().map_while(Result::ok);
        assert!(lines.any(|line| line == "held"), "it ended early");
        signal("STOP");
        std::thread::sleep(TTL * 2); // the pause
        signal("CONT");
        return assert!(child.wait().expect("ended").success());
    }
    let watchdog = Watchdog::start().expect("watchdog");
    let client = LeaseClient::new(MemoryBackend::new(watchdog.context()), &watchdog);
    let (name, settings) = ("n".parse().expect("legal"), Settings::new().ttl(TTL));
    let lease = runtime(1).block_on(client.acquire(&name, &settings, Wait::Forever)).expect("free");
    let began = now();
    println!("\nheld");
    // Spinning, so that the check races the watchdog's threads.
    let mut last = began;
    while std::mem::replace(&mut last, now()) + TTL > last {
        assert!(last < began + TTL * 30, "nobody stopped this process");
    }
    match lease.check().map_err(|over| over.state) {
        // Counted from when the watchdog was to run, which is less than a ttl after the stop.
        Err(LeaseState::Lost(LostCause::Paused { paused })) => {
            assert!(TTL < paused && paused <= now().since(began), "{paused:?}")
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_loss_is_told_right_after_a_process_goes_on() {
    let (mut child, signal) = to_be_stopped(leasehold_testkit::test_name!("stopped"));
    let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines().map_while(Result::ok);
    let (mut stood, mut best) = (0, Duration::MAX);
    for _ in 0..ROUNDS {
        assert!(lines.by_ref().any(|line| line == "held"), "it ended early");
        signal("STOP");
        std::thread::sleep(MS(1_200)); // beyond every deadline
        signal("CONT");
        let told = lines.by_ref().find_map(|line| line.strip_prefix("told ").map(str::to_owned));
        let told = told.expect("it goes on");
        let (late, later) = told.split_once(' ').expect("two numbers");
        let micros = |text: &str| Duration::from_micros(text.parse().expect("a number"));
        println!(
            "a bare timer fired {:?} after the deadline, the last loss was told {:?} later",
            micros(late),
            micros(later)
        );
        stood += usize::from(micros(late) > MS(200));
        best = best.min(micros(later));
    }
    assert!(child.wait().expect("ended").success());
    assert!(stood > 0, "no deadline passed while it was stopped");
    assert!(best <= LATER_MAX, "{best:?} later than a bare timer in the best round");
}

/// As long as it lives workers compute. It ends before their runtime, which would wait for them for ever.
struct Computing(Arc<AtomicBool>);

impl Drop for Computing {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// B25: ten thousand leases are renewed on time while every worker of the user's runtime computes.
#[test]
fn renewals_are_on_time_beside_saturated_workers() {
    const LEASES: usize = 10_000;
    const TTL: Duration = Duration::from_secs(8);
    const EVERY: Duration = Duration::from_secs(2);
    let watchdog = Watchdog::start().expect("watchdog");
    let store = Moody::new(&watchdog);
    let late = Arc::new(Mutex::new(Vec::with_capacity(LEASES * 8)));
    let (noted, last) = (Arc::clone(&late), Mutex::new(HashMap::new()));
    *store.renewals.lock().expect("hook") = Some(Box::new(move |renewals| {
        let (mut last, mut noted) = (last.lock().expect("ours"), noted.lock().expect("ours"));
        for renewal in renewals {
            // An interval after the one before, or a little earlier.
            if let Some(before) = last.insert(renewal.claim.owner, renewal.sent_at) {
                noted.push(renewal.sent_at.since(before + EVERY));
            }
        }
    }));
    let client = LeaseClient::with_backend(store, &watchdog);
    let settings = Settings::new().ttl(TTL).renew_every(EVERY);
    let user = runtime(std::thread::available_parallelism().map_or(2, usize::from));
    let leases: Vec<Lease> = user.block_on(async {
        let mut leases = Vec::with_capacity(LEASES);
        for i in 0..LEASES {
            match client.try_acquire(&format!("n{i}").parse().expect("legal"), &settings).await {
                Ok(TryAcquire::Granted(lease)) => leases.push(lease),
                other => panic!("{other:?}"),
            }
        }
        leases
    });
    let computing = Computing(Arc::new(AtomicBool::new(true)));
    for _ in 0..user.metrics().num_workers() {
        let computing = Arc::clone(&computing.0);
        user.spawn(async move {
            while computing.load(Ordering::Relaxed) {
                std::hint::spin_loop();
            }
        });
    }
    // The machine may stand still in one round, or in two.
    let mut best = Duration::MAX;
    for _ in 0..4 {
        std::thread::sleep(TTL); // under load
        let lost = leases.iter().filter(|lease| lease.check().is_err()).count();
        let late = std::mem::take(&mut *late.lock().expect("ours"));
        let (renewals, (median, worst)) = (late.len(), quantiles(late));
        println!("{renewals} renewals, median {median:?} late, p99.9 {worst:?}; {lost} lost");
        assert!(renewals > LEASES * 2 && lost == 0, "{renewals} renewals, {lost} lost");
        best = best.min(worst);
        if best < TTL / 20 {
            break;
        }
    }
    assert!(best < TTL / 20, "p99.9 of the renewals is {best:?} late in the best round");
}
