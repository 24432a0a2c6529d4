//! A lease in memory beside a map under a lock.
//!
//! The yardstick is the least that any lease in one process does: put an entry into a map under a
//! lock, take it out again, and read the boot clock at both ends. With one task everything runs on one
//! processor, the watchdog's threads among it, so that nothing is won by working beside the caller.

use std::collections::HashMap;
use std::hint::black_box;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use leasehold_core::{
    BootTime, Clock, LeaseClient, LeaseName, MemoryBackend, OwnerId, Settings, SystemClock, TryAcquire,
    Watchdog,
};

use crate::beside::{self, Bare, Effort, MANY, Pairs, Rates, compare, users_runtime};
use crate::counting_clock::CountingClock;
use crate::report::{EACH, Report, Target};
use crate::stats::percentile;
use crate::{alloc, handover, held, machine};

/// Names that the pairs go round.
const NAMES: usize = 1024;
/// The bounds that the project promises.
pub const RATIO_MIN: f64 = 1.0 / 8.0;
/// Allocations of one acquire and release.
pub const ALLOCATIONS_MAX: f64 = 8.0;
/// Clock readings of one acquire and release.
pub const READINGS_MAX: f64 = 5.0;

/// Anything that ends a measurement.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// What one acquire and release costs, whatever the machine.
#[derive(Clone, Copy, Debug)]
pub struct PairCost {
    /// Allocations of the calling thread, per pair.
    pub allocations: f64,
    /// Allocations of the whole process, per pair.
    pub allocations_of_process: f64,
    /// Clock readings of the calling thread, per pair.
    pub readings: f64,
    /// Clock readings of all threads, the watchdog's among them, per pair.
    pub readings_of_process: f64,
}

/// Counts allocations and clock readings of `pairs` pairs. Needs the counting allocator.
///
/// # Errors
/// When a lease is not granted or not released.
pub fn pair_cost(pairs: usize) -> Result<PairCost, Failure> {
    let clock = CountingClock::new();
    let watchdog = Watchdog::with_clock(Arc::clone(&clock) as Arc<dyn Clock>)?;
    let client = LeaseClient::new(MemoryBackend::new(watchdog.context()), &watchdog);
    let names = names()?;
    let settings = Settings::new();
    runtime()?.block_on(async {
        // The maps have their size after one round over all names.
        go_round(&client, &names, &settings, NAMES).await?;
        let (before, read, all) = (alloc::counts(), CountingClock::readings_of_thread(), clock.readings());
        go_round(&client, &names, &settings, pairs).await?;
        let (after, read, all) =
            (alloc::counts(), CountingClock::readings_of_thread() - read, clock.readings() - all);
        let per_pair = |n: u64| n as f64 / pairs as f64;
        Ok(PairCost {
            allocations: per_pair(after.of_thread - before.of_thread),
            allocations_of_process: per_pair(after.allocations - before.allocations),
            readings: per_pair(read),
            readings_of_process: per_pair(all),
        })
    })
}

/// Measures everything: pairs, [held leases](held), and hand-overs between two tasks.
///
/// # Errors
/// As [`pair_cost`] and [`held::measure`].
pub fn measure(report: &mut Report, effort: Effort) -> Result<(), Failure> {
    measure_ratios(report, effort)?;
    count(report)?;
    held::measure(report, Duration::from_secs(9), effort.periods)?;
    let latencies = handover::between_tasks("memory://bench", effort.handovers)?;
    for percent in [50, 99] {
        let what = format!("memory, hand-over between two tasks: p{percent}");
        report.note(what, percentile(&latencies, percent), "µs");
    }
    Ok(())
}

fn measure_ratios(report: &mut Report, effort: Effort) -> Result<(), Failure> {
    // In a thread of its own: the binding to one processor ends with it.
    let pinned = std::thread::spawn(move || {
        machine::pin_to_one_processor()?;
        measure_one(effort)
    });
    report.append(pinned.join().map_err(|_| "the measurement panicked")??);
    measure_many(report, effort)
}

/// The counts alone.
///
/// # Errors
/// As [`pair_cost`].
pub fn count(report: &mut Report) -> Result<(), Failure> {
    if alloc::is_counting() {
        let cost = pair_cost(5_000)?;
        // The fraction is a map that grows.
        let allocations = (cost.allocations * 10.0).round() / 10.0;
        report.check("memory: allocations of a pair", allocations, EACH, Target::AtMost(ALLOCATIONS_MAX));
        report.check("memory: clock readings of a pair", cost.readings, EACH, Target::AtMost(READINGS_MAX));
    }
    Ok(())
}

/// One task, in interleaved rounds.
fn measure_one(effort: Effort) -> Result<Report, Failure> {
    let watchdog = Watchdog::start()?;
    let client = LeaseClient::new(MemoryBackend::new(watchdog.context()), &watchdog);
    let names = names()?;
    let settings = Settings::new();
    let raw = RawMap::default();
    let mut rates = Rates::default();
    let runtime = runtime()?;
    let leased = |pairs: usize| {
        let began = Instant::now();
        runtime.block_on(go_round(&client, &names, &settings, pairs))?;
        Ok::<_, Failure>(pairs as f64 / began.elapsed().as_secs_f64())
    };
    let mapped = |pairs: usize| {
        let began = Instant::now();
        names.iter().cycle().take(pairs).for_each(|name| raw_pair(&raw, name));
        pairs as f64 / began.elapsed().as_secs_f64()
    };
    // The counters cost the lease more than the map, which allocates nothing.
    alloc::pause(true);
    leased(NAMES)?;
    let pairs = (leased(NAMES)? * effort.slice.as_secs_f64()) as usize + 1;
    for round in 0..=effort.rounds {
        // Each goes first in turn, so that a drift of the machine hits both.
        let (lease, map) = if round % 2 == 0 {
            let map = mapped(pairs);
            (leased(pairs)?, map)
        } else {
            (leased(pairs)?, mapped(pairs))
        };
        // The first round warms both.
        if round > 0 {
            rates.add(lease, map);
        }
    }
    alloc::pause(false);
    let mut report = Report::default();
    rates.report(&mut report, "memory, 1 task", "map under a lock", Target::AtLeast(RATIO_MIN));
    Ok(report)
}

/// Many tasks, on all processors.
fn measure_many(report: &mut Report, effort: Effort) -> Result<(), Failure> {
    let watchdog = Watchdog::start()?;
    let pairs = Pairs {
        at: format!("memory, {MANY} tasks"),
        client: LeaseClient::new(MemoryBackend::new(watchdog.context()), &watchdog),
        bare: "map under a lock",
        clients: vec![BareMap::default(); MANY],
        names: beside::names("pair", MANY)?,
        least: Target::AtLeast(RATIO_MIN),
    };
    users_runtime()?.block_on(compare(report, &pairs, effort))
}

/// A runtime that does nothing beside the caller.
///
/// # Errors
/// The operating system's.
pub fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

fn names() -> Result<Vec<LeaseName>, Failure> {
    (0..NAMES).map(|n| Ok(format!("bench/pair-{n:04}").parse()?)).collect()
}

async fn go_round(
    client: &LeaseClient,
    names: &[LeaseName],
    settings: &Settings,
    pairs: usize,
) -> Result<(), Failure> {
    for name in names.iter().cycle().take(pairs) {
        match client.try_acquire(name, settings).await? {
            TryAcquire::Granted(lease) => {
                lease.release().await?;
            }
            TryAcquire::Held(_) => return Err(format!("{name} is held by somebody").into()),
        }
    }
    Ok(())
}

type RawMap = Mutex<HashMap<LeaseName, (OwnerId, BootTime)>>;

/// The same map for all tasks.
#[derive(Clone, Default)]
struct BareMap(Arc<RawMap>);

impl Bare for BareMap {
    async fn pair(&self, name: &LeaseName) -> Result<(), Failure> {
        raw_pair(&self.0, name);
        Ok(())
    }
}

fn raw_pair(raw: &RawMap, name: &LeaseName) {
    let owner = OwnerId::from_bytes([7; 16]);
    let until = SystemClock.now() + Duration::from_secs(30);
    raw.lock().unwrap_or_else(PoisonError::into_inner).insert(name.clone(), (owner, until));
    let now = SystemClock.now();
    let gone = raw.lock().unwrap_or_else(PoisonError::into_inner).remove(name);
    black_box(gone.is_some_and(|(_, until)| now < until));
}
