//! Measures what a migration from Redis to etcd costs, and fails where a goal is missed: acquires while clients lock
//! both stores, the pause of a name when the fleet is switched, and ten thousand held names on their way.
//! `docs/operations/migration.md` has the figures of one machine.
//!
//! `cargo xtask bench --migration`

#![cfg(all(feature = "etcd", feature = "redis"))]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use leasehold::backend::{Attempt, RenewAnswer, Renewal};
use leasehold::migrate::{Goal, MigratingBackend, Migration, Moved, Property, Stage};
use leasehold::{LeaseBackend, Watchdog, connect};
use leasehold_conformance::fixtures::{grant, granted, now, release, request, try_attempt};
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::redis::RedisServer;

const TTL: Duration = Duration::from_secs(600);
const FINISH: Goal = Goal::Finish { over_strangers: false };
const HELD: usize = 10_000;
const BUSY: usize = 20;

/// An acquire in both stores takes no longer than this part of what it takes in each of them.
const BOTH_MAX: f64 = 1.2;
/// No busy name is without a grant for longer when its tokens change their epoch, however many names are held.
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// Nor at any other time, while the coordinator takes its share of the processors to compare names.
const GAP_MAX: Duration = Duration::from_millis(200);
/// What the coordinator does to switch with all those names.
const SWITCH_MAX: Duration = Duration::from_secs(10);

/// A place of its own in both servers, for one migration.
struct Stores {
    source: Arc<dyn LeaseBackend>,
    target: Arc<dyn LeaseBackend>,
    watchdog: Watchdog,
}

impl Stores {
    async fn connect(redis: &RedisServer, etcd: &EtcdServer, place: &str) -> Self {
        let watchdog = Watchdog::start().expect("threads");
        let from = format!("{}?namespace={place}", redis.url());
        let to = format!("etcd://{}/{place}", etcd.addr());
        let source = connect(&from, &watchdog).await.expect("Redis");
        let target = connect(&to, &watchdog).await.expect("etcd");
        Stores { source, target, watchdog }
    }

    fn client(&self) -> Arc<MigratingBackend> {
        let (source, target) = (Arc::clone(&self.source), Arc::clone(&self.target));
        Arc::new(MigratingBackend::new(source, target, self.watchdog.context()).expect("both take part"))
    }

    fn migration(&self) -> Migration {
        let (source, target) = (Arc::clone(&self.source), Arc::clone(&self.target));
        let migration = Migration::new(source, target, self.watchdog.context()).expect("both take part");
        migration.accepting(Property::ALL)
    }

    /// The time of the median acquire of a free name: in each store alone, and in both by a client of the fleet. They
    /// take turns, so that the machine and the stores are the same for all.
    async fn acquire_times(&self) -> [Duration; 3] {
        let client = self.client();
        let stores: [&dyn LeaseBackend; 3] = [&*self.source, &*self.target, &*client];
        let mut times: [Vec<Duration>; 3] = Default::default();
        for _ in 0..500 {
            for (store, times) in stores.into_iter().zip(&mut times) {
                let began = Instant::now();
                let held = grant(store, "measured", TTL).await;
                times.push(began.elapsed());
                release(store, &held).await;
            }
        }
        times.map(|mut times| {
            times.sort_unstable();
            times[times.len() / 2]
        })
    }

    /// Switches the fleet while names are taken again and again: the time that it took, the longest pause of a name at a
    /// change of its epoch, and the longest gap between any two of its grants.
    async fn switch(&self, migration: &Migration) -> [Duration; 3] {
        let is_over = Arc::new(AtomicBool::new(false));
        let workers: Vec<_> = (0..BUSY)
            .map(|n| {
                let (client, is_over) = (self.client(), Arc::clone(&is_over));
                tokio::spawn(async move {
                    let (name, mut last) = (format!("busy/{n}"), None::<(Instant, u64)>);
                    let (mut pause, mut gap) = (Duration::ZERO, Duration::ZERO);
                    while !is_over.load(Ordering::Relaxed) {
                        if let Ok(Attempt::Granted(held)) = try_attempt(&*client, &request(&name, TTL)).await
                        {
                            if let Some((at, epoch)) = last {
                                gap = gap.max(at.elapsed());
                                if epoch != held.token.epoch() {
                                    pause = pause.max(at.elapsed());
                                }
                            }
                            release(&*client, &held).await;
                            last = Some((Instant::now(), held.token.epoch()));
                        }
                        tokio::time::sleep(Duration::from_millis(2)).await;
                    }
                    assert!(!pause.is_zero(), "{name} was busy through the switch");
                    (pause, gap)
                })
            })
            .collect();
        tokio::time::sleep(Duration::from_millis(1_500)).await;
        let took = step_to(migration, Stage::Target).await;
        tokio::time::sleep(Duration::from_millis(500)).await;
        is_over.store(true, Ordering::Relaxed);
        let (mut pause, mut gap) = (Duration::ZERO, Duration::ZERO);
        for worker in workers {
            let own = worker.await.expect("it stopped");
            (pause, gap) = (pause.max(own.0), gap.max(own.1));
        }
        [took, pause, gap]
    }
}

/// Steps until the record says `stage`; the time that it took without waiting for clients.
async fn step_to(migration: &Migration, stage: Stage) -> Duration {
    let mut work = Duration::ZERO;
    loop {
        let began = Instant::now();
        match migration.step(FINISH).await.expect("both answer") {
            Moved::To(reached) => {
                work += began.elapsed();
                if reached == stage {
                    return work;
                }
            }
            Moved::Done => return work,
            _ => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement, for a machine that does nothing else: `cargo xtask bench --migration`"]
async fn what_a_migration_costs() {
    let redis = RedisServer::plain().expect("apt-get install redis-server");
    let etcd = EtcdServer::plain().expect("apt-get install etcd-server");

    let few = Stores::connect(&redis, &etcd, "few").await;
    let migration = few.migration();
    step_to(&migration, Stage::Both).await;
    let [source, target, both] = few.acquire_times().await;
    let part = both.as_secs_f64() / (source + target).as_secs_f64();
    println!("acquire: Redis {source:.0?}, etcd {target:.0?}, both {both:.0?}: {part:.2} of the sum");
    let [switched, few_pause, few_gap] = few.switch(&migration).await;
    println!(
        "few names: switched in {switched:.2?}; longest pause {few_pause:.0?}, longest gap {few_gap:.0?}"
    );

    let many = Stores::connect(&redis, &etcd, "many").await;
    let (client, migration) = (many.client(), many.migration());
    let fleet = &client;
    let held: Vec<_> = stream::iter((0..HELD).map(|n| request(&format!("held/{n}"), TTL)))
        .map(|request| async move { granted(&**fleet, &request).await })
        .buffer_unordered(64)
        .collect()
        .await;
    let renew = async || {
        let began = Instant::now();
        for batch in held.chunks(client.profile().batch_max) {
            let batch: Vec<_> = batch.iter().map(|held| Renewal::new(held.claim(), TTL, now())).collect();
            let answers = client.renew(&batch).await;
            assert!(answers.iter().all(|answer| matches!(answer, Ok(RenewAnswer::Renewed { .. }))));
        }
        began.elapsed()
    };
    step_to(&migration, Stage::Both).await;
    // The last look at the record is too old then.
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    let carried = renew().await;
    let [switched, pause, gap] = many.switch(&migration).await;
    let left = renew().await;
    println!("{HELD} held names: carried in {carried:.2?}, switched in {switched:.2?}, left in {left:.2?}");
    println!("busy names beside them: longest pause {pause:.0?}, longest gap {gap:.0?}");

    assert!(part <= BOTH_MAX, "an acquire in both took {part:.2} of the sum");
    let (pause, gap) = (pause.max(few_pause), gap.max(few_gap));
    assert!(pause <= PAUSE_MAX && gap <= GAP_MAX, "a name paused for {pause:?}, and had a gap of {gap:?}");
    assert!(switched <= SWITCH_MAX, "{HELD} names were switched in {switched:?}");
}
