//! Goal: every figure is true.
//!
//! Method: virtual time, and a store whose calls are counted and refused on order. Each figure is compared with what
//! the store was asked, and with the clock.

#![cfg(feature = "metrics")]

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use leasehold::backend::{Clock, ManualClock};
use leasehold::{Lease, LeaseClient, LeaseName, MemoryBackend, Settings, TryAcquire, Watchdog};
use leasehold_conformance::{Fate, Faulty, Op};
use leasehold_testkit::eventually;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};

/// A busy machine answers in this time.
const SOON: Duration = Duration::from_secs(60);
/// Of virtual time, between two looks.
const STEP: Duration = Duration::from_millis(5);

struct World {
    clock: ManualClock,
    watchdog: Watchdog,
    store: Faulty,
    client: LeaseClient,
    settings: Settings,
    recorder: PrometheusHandle,
}

impl World {
    fn new() -> Self {
        let recorder = PrometheusBuilder::new().install_recorder().expect("the only one");
        leasehold::metrics::enable();
        let clock = ManualClock::new();
        let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
        let store = Faulty::new(Arc::new(MemoryBackend::new(watchdog.context())), watchdog.context());
        let client = LeaseClient::new(store.clone(), &watchdog);
        let settings = Settings::new().ttl(Duration::from_secs(10));
        World { clock, watchdog, store, client, settings, recorder }
    }

    async fn lease(&self, name: &str, settings: &Settings) -> Lease {
        let name: LeaseName = name.parse().expect("legal");
        match self.client.try_acquire(&name, settings).await {
            Ok(TryAcquire::Granted(lease)) => lease,
            other => panic!("{name} is free: {other:?}"),
        }
    }

    /// The sum of a figure's values whose labels have this in them.
    fn figure(&self, name: &str, label: &str) -> f64 {
        self.watchdog.publish_metrics();
        let value = |line: &str| -> Option<f64> {
            let (labels, value) = line.strip_prefix(name)?.strip_prefix('{')?.rsplit_once(' ')?;
            labels.contains(label).then(|| value.parse().expect("a number"))
        };
        self.recorder.render().lines().filter_map(value).sum()
    }

    /// Waits until a figure has this value; `pass` of virtual time goes by between two looks.
    #[track_caller]
    fn until(&self, name: &str, label: &str, value: f64, pass: Duration) {
        eventually(SOON, &format!("{name} {label} comes to {value}"), || {
            let is_so = (self.figure(name, label) - value).abs() < 1e-6;
            if !is_so {
                self.clock.advance(pass);
            }
            is_so.then_some(())
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_figure_is_what_happened() {
    leasehold_testkit::own_process!();
    let world = World::new();
    let World { clock, store, settings, .. } = &world;
    let still = Duration::ZERO;

    let began = clock.now();
    leasehold::metrics::election(&"a".parse().expect("legal"));
    let lease = world.lease("a", settings).await;
    world.until("leasehold_leader_status", "election=\"a\"", 1.0, still);
    let mut waiting = Box::pin(world.client.acquire(lease.name(), settings, leasehold::Wait::Forever));
    assert!(futures_util::FutureExt::now_or_never(&mut waiting).is_none());
    world.until("leasehold_waiters", "", 1.0, still);
    drop(waiting);
    let context = world.watchdog.context();
    leasehold::metrics::store_clock(world.client.profile().name, clock.unix_micros() - 1_500_000, &context);
    world.until("leasehold_clock_offset_seconds", "", -1.5, still);
    let busy = world.client.try_acquire(lease.name(), settings).await;
    assert!(matches!(busy, Ok(TryAcquire::Held(_))), "{busy:?}");
    world.until("leasehold_held", "", 1.0, still);
    world.until("leasehold_remaining_seconds_min", "", lease.remaining().as_secs_f64(), still);

    // Renewed after a third of the ttl, with the rest of it left.
    let until = lease.valid_until().expect("held");
    clock.advance(Duration::from_millis(3_400));
    world.until("leasehold_renew_total", "renewed", 1.0, still);
    world.until("leasehold_margin_seconds_sum", "", until.since(clock.now()).as_secs_f64(), still);
    store.set_times(Op::Renew, Fate::Refuse, 2);
    store.then(Op::Renew, Fate::HoldRequest);
    world.until("leasehold_renew_total", "failed", 2.0, STEP);
    world.until("leasehold_renew_consecutive_failures", "", 2.0, still);
    store.open();
    world.until("leasehold_renew_consecutive_failures", "", 0.0, STEP);
    let held = clock.now().since(began).as_secs_f64();
    lease.release_grant().await.expect("answers");
    world.until("leasehold_hold_seconds_sum", "", held, still);

    let limited = world.lease("b", &settings.clone().max_hold(Duration::from_secs(1))).await;
    clock.advance(Duration::from_secs(1));
    world.until("leasehold_deadline_overruns_total", "max_hold", 1.0, still);
    limited.release_grant().await.expect("answers");

    let lost = world.lease("c", settings).await;
    store.set(Op::Renew, Fate::Refuse);
    while lost.check().is_ok() {
        clock.advance(Duration::from_secs(1));
    }
    world.until("leasehold_lost_total", &format!("cause=\"{}\"", lost.state().word()), 1.0, still);
    store.open();
    lost.release_grant().await.expect("answers");

    // Last, since renewals are planned by what calls took.
    store.set_times(Op::Acquire, Fate::LateReply(Duration::from_secs(2)), 1);
    let began = clock.now();
    let (client, settings) = (world.client.clone(), settings.clone());
    let asking =
        tokio::spawn(async move { client.try_acquire(&"d".parse().expect("legal"), &settings).await });
    eventually(SOON, "the late answer comes", || {
        let is_there = asking.is_finished();
        if !is_there {
            clock.advance(STEP);
        }
        is_there.then_some(())
    });
    let waited = clock.now().since(began).as_secs_f64();
    let Ok(Ok(TryAcquire::Granted(slow))) = asking.await else { panic!("it is free") };
    slow.release_grant().await.expect("answers");
    for name in ["leasehold_acquire_wait_seconds_sum", "leasehold_request_duration_seconds_sum"] {
        let told = world.figure(name, if name.contains("wait") { "granted" } else { "op=\"acquire\"" });
        assert!((2.0..=waited + 1e-6).contains(&told), "{name}: {told} s, and it took {waited} s");
    }

    let counted = |op| store.count(op) as f64;
    for (name, label, value) in [
        ("leasehold_acquire_total", "granted", 4.0),
        ("leasehold_acquire_total", "busy", 1.0),
        ("leasehold_acquire_total", "cancelled", 1.0),
        ("leasehold_waiters", "", 0.0),
        ("leasehold_leader_status", "", 0.0),
        ("leasehold_leader_transitions_total", "", 1.0),
        ("leasehold_build_info", env!("CARGO_PKG_VERSION"), 1.0),
        ("leasehold_lost_total", "", 1.0),
        ("leasehold_deadline_overruns_total", "", 1.0),
        ("leasehold_hold_seconds_count", "", 4.0),
        ("leasehold_release_total", "", 4.0),
        ("leasehold_held", "", 0.0),
        ("leasehold_renew_total", "", counted(Op::Renew)),
        ("leasehold_requests_total", "op=\"acquire\"", counted(Op::Acquire)),
        ("leasehold_requests_total", "op=\"release\"", counted(Op::Release)),
        ("leasehold_requests_total", "op=\"renew\"", store.batches().len() as f64),
    ] {
        world.until(name, label, value, still);
    }

    // A hand-over that the store notifies, and one that the waiter finds by its timer.
    assert!(world.figure("leasehold_watch_lag_seconds", "").is_nan());
    for is_notified in [true, false] {
        let lease = world.lease("e", &world.settings).await;
        let name = lease.name().clone();
        let refusals = AtomicUsize::new(0);
        let count = |_: &leasehold::Contention| _ = refusals.fetch_add(1, Ordering::Relaxed);
        let mut waiting =
            Box::pin(world.client.acquire_observed(&name, &world.settings, leasehold::Wait::Forever, count));
        // It may yield first, and is refused once more after it has subscribed.
        while refusals.load(Ordering::Relaxed) < 2 {
            // Virtual time must not outrun the thread that renews.
            eventually(SOON, "the holder renews", || (lease.remaining() > lease.ttl() / 2).then_some(()));
            clock.advance(STEP);
            assert!(futures_util::FutureExt::now_or_never(&mut waiting).is_none());
        }
        lease.release_grant().await.expect("answers");
        let late = if is_notified { Duration::ZERO } else { Duration::from_secs(10) };
        clock.advance(late.max(STEP));
        waiting.await.expect("it is free").release_grant().await.expect("answers");
        world.until("leasehold_watch_lag_seconds", "", late.as_secs_f64(), still);
        store.lose_wakes();
    }
}
