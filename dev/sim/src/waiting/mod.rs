//! The scenarios `waiting` and `waiting-records`: a few processes wait for every kind of lock, through the public API.
//!
//! A run has two phases. Each ends when all tasks have finished, and must leave the store empty.
//!
//! 1. **Faults.** Messages get lost, and processes and the store pause or crash. Then the faults stop.
//! 2. **Quiet.** New tasks run on the same clients. Links are still slow and callers still cancel, but nothing fails,
//!    so the time bounds are tight and every refusal needs a reason.
//!
//! A few runs then add a phase under [`load`].

mod bell;
mod check;
pub(crate) mod failover;
mod history;
mod link;
mod load;
mod plan;
mod store;
mod work;

use std::fmt::Write;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use leasehold_core::LeaseBackend;

use self::check::{Bounds, Violation};
use self::history::Recorder;
use self::link::Link;
pub use self::load::Load;
pub use self::plan::Modes;
use self::plan::Workload;
use self::store::{Queues, Store};
use crate::cluster::Cluster;
use crate::counts::Counts;
use crate::plan::Kind;
use crate::process::Process;
use crate::records::{Records, StoreDefect};
use crate::search::Outcome;

/// The kinds of event without which a search proves too little.
pub(crate) const REQUIRED: &[&str] = &[
    "modes: emulated",
    // Messages.
    "request overtook another",
    "request to a frozen store",
    "request to a store that is down",
    // Processes and callers.
    "paused beyond a ttl",
    "crashed while waiting",
    "crashed while working",
    "cancelled while waiting",
    "cancelled while working",
    "cancelled while releasing",
    "wait timed out",
    "lease lost",
    // The queue.
    "waited through the end of the faults",
    // Each kind of lock.
    "served after a wait: writer",
    "served after a wait: reader",
    "served after a wait: permit",
    "served after a wait: lock_all",
    "served after a wait: election",
    "served after a wait: periodic job",
    "readers overlapped",
    "semaphore full",
    "limit mismatch",
    "limit removed",
    "several permits held",
    "permit granted beside a lowered limit",
    "downgraded",
    "read lock in a set",
    "period skipped",
    "failed job ran again",
    // Checks that had something to check.
    "checked: burst",
    "checked: distant client beside traffic",
    "checked: refused try",
    "checked: lock and permit of one name",
    "checked: order of two writers",
    "checked: order of two permits",
    "checked: reader behind a waiting writer",
];

/// The further ones of `waiting`.
pub(crate) const REQUIRED_OF_MEMORY: &[&str] = &[
    "modes: native",
    "modes: mixed",
    "first limit without the guard",
    "request lost: acquire",
    "request lost: join",
    "request lost: leave",
    "request lost: notify",
    "request lost: put",
    "request lost: release",
    "reply lost: acquire",
    "reply lost: convert",
    "reply lost: join",
    "reply lost: put",
    "free name refused for an earlier waiter",
    "expired queue entry passed",
    "queue entry extended by another waiter",
    "queue entry outlived its grant",
    "native and emulated permits held together",
    "reader woke the rest of its run",
    "bell: rang",
    "bell: slice ended",
    "bell: predecessor died",
    "bell: predecessor has no lock",
    // Too rare for the fewer seeds of `waiting-records`.
    "first limit left to the guard",
    "checked: writer behind a waiting reader",
    "checked: run of readers",
    "checked: order of a lock and a permit",
    "checked: reader beside a shorter TTL",
    "leader elected again",
    "served after a pause",
    "served after a limit that was too low",
];

/// The further ones of `waiting-records`.
pub(crate) const REQUIRED_OF_RECORDS: &[&str] = &[
    "request lost: swap",
    "reply lost: swap",
    "reply broken: swap",
    "reply lost: read",
    "swap conflicted",
    "coarse clock",
    "batch read",
    "several waiters queued",
    "checked: reader beside a writer's mark",
    "store with a queue: batch reads",
    "store with a queue: single reads",
    "store without a queue: batch reads",
    "store without a queue: single reads",
];

/// Puts a wrapper between a process's client and its connection to the store.
pub type Wrap = fn(Arc<dyn LeaseBackend>) -> Arc<dyn LeaseBackend>;

/// Runs one seed of the scenario `waiting`, with each client behind a wrapper that may have a defect. `modes` overrides those
/// that the seed draws.
///
/// # Panics
/// When a task panics, or the simulation itself is at fault.
pub fn simulate_behind(seed: u64, modes: Option<Modes>, wrap: Wrap) -> Outcome {
    simulate(seed, Setup::Memory(modes, wrap))
}

/// Runs one seed of the scenario `waiting-records`, on a store that may have a defect.
///
/// # Panics
/// When a task panics, or the simulation itself is at fault.
pub fn simulate_on_records(seed: u64, defect: Option<StoreDefect>) -> Outcome {
    simulate(seed, Setup::Records(defect))
}

/// As [`simulate_on_records`], for the scenario `waiting-replicated`.
///
/// # Panics
/// When a task panics, or the simulation itself is at fault.
pub fn simulate_on_replicas(seed: u64, defect: Option<StoreDefect>) -> Outcome {
    simulate(seed, Setup::Replicas(defect))
}

#[derive(Clone, Copy)]
enum Setup {
    Memory(Option<Modes>, Wrap),
    Records(Option<StoreDefect>),
    Replicas(Option<StoreDefect>),
}

fn simulate(seed: u64, setup: Setup) -> Outcome {
    let outcome = run(seed, setup, false);
    // Runs repeat, so only a run that has failed pays for a log of the store's calls.
    if outcome.violation.is_some() { run(seed, setup, true) } else { outcome }
}

fn run(seed: u64, setup: Setup, logs_calls: bool) -> Outcome {
    // The product's own jitter draws from the thread's generator.
    fastrand::seed(seed);
    drop(Counts::take());
    let mut rng = fastrand::Rng::with_seed(seed);
    let modes = if let Setup::Memory(modes, _) = setup { modes } else { None };
    let (plan, mut workload) = plan::draw(&mut rng, modes);
    workload.draw_rivals(seed);
    workload.draw_collector(seed);
    let mut cluster = Cluster::new(plan, rng);
    let (store, recorder) =
        (Store::new(&cluster, Queues::of(seed), logs_calls), Recorder::new(&cluster.time));
    let (wrap, records): (Wrap, _) = match setup {
        Setup::Memory(_, wrap) => (wrap, None),
        Setup::Records(defect) | Setup::Replicas(defect) => {
            // The record layer assumes that the store's clock does not step, and periodic jobs that the clients' do not.
            (cluster.plan.store, cluster.plan.wall_steps) = (Kind::Records, None);
            let (mut records, store) = (Records::draw(&mut cluster, workload.timeout), store.clone());
            records.defect = defect;
            if matches!(setup, Setup::Replicas(_)) {
                records.replicate(&mut cluster);
            }
            if workload.collector.is_some() {
                (records.options.can_list, records.options.collects_in_background) = (true, false);
            }
            workload.emulate_all();
            if logs_calls {
                records.log = Some(Arc::new(move |call| store.lock().log(call)));
            }
            (|backend| backend, Some(records))
        }
    };
    Counts::add_for("modes", workload.modes.word());
    let options = records.as_ref().map(|records| records.options.clone());
    let bounds = Bounds::new(&cluster.plan, &workload, options.as_ref());
    let mut run = Run { cluster, workload: Arc::new(workload), bounds, store, records, recorder };
    let ran = run.faults(wrap).and_then(|()| run.quiet());
    let mut history = run.recorder.lock().clone();
    let live = ran.and_then(|()| check::liveness(&history, &run.bounds));
    let contradicted = run.records.as_ref().and_then(|records| records.broken.get().cloned());
    let audited = contradicted.map_or(Ok(()), |what| Err(Violation { at: run.cluster.time.get(), what }));
    let mut checked = check::safety(&history).and(audited).and(live);
    let mut hasher = DefaultHasher::new();
    history.hash(&mut hasher);
    if let Some(load) = Load::of(seed).filter(|_| checked.is_ok()) {
        checked = run.load(load, seed);
        history = run.recorder.lock().clone();
        history.hash(&mut hasher);
    }
    let violation = checked.err().map(|Violation { at, what }| {
        let mut text = format!("{what}\n{:?}\n{:?}\n{:?}\n", run.cluster.plan, run.workload, run.bounds);
        text += &options.map_or(format!("{:?}\n", Queues::of(seed)), |options| format!("{options:?}\n"));
        let _ = write!(text, "{history}{}", run.store.calls_until(at));
        text
    });
    drop(run);
    Outcome { seed, violation, counts: Counts::take(), digest: hasher.finish() }
}

struct Run {
    cluster: Cluster,
    workload: Arc<Workload>,
    bounds: Bounds,
    store: Store,
    /// If set, it takes the requests, and `store` only keeps their log.
    records: Option<Records>,
    recorder: Recorder,
}

impl Run {
    fn faults(&mut self, wrap: Wrap) -> Result<(), Violation> {
        let (net, store, records) = (self.cluster.net.clone(), self.store.clone(), self.records.clone());
        let (workload, recorder) = (Arc::clone(&self.workload), self.recorder.clone());
        self.cluster.run_with_faults(move |number, starts, clock| {
            let host = workload.hosts[number];
            if starts == 1 {
                net.set_latency(number, host.latency);
                clock.step_wall(host.wall_error_us);
            }
            let (mut process, ()) = Process::start(clock, workload.timeout, |context| {
                let backend: Arc<dyn LeaseBackend> = match &records {
                    Some(records) => records.audited(number, context),
                    None => Arc::new(Link::new(number, &net, &store, context, &workload)),
                };
                (wrap(backend), ())
            });
            work::spawn_tasks(&mut process, number, starts > 1, &workload, &recorder);
            process
        });
        let plan = &self.cluster.plan;
        if plan.is_calm() {
            return self.finish(self.bounds.cleanup + self.bounds.overrun);
        }
        // A slow request may have a slow reply.
        let calm_from = self.cluster.faults_end().max(plan.length) + plan.weather.slow_max * 2;
        self.recorder.lock().calm_from = calm_from;
        self.recorder.lock().quiet_from = u64::MAX;
        self.cluster.run_until(calm_from, None, |_| false);
        self.finish(self.bounds.recovery)?;
        self.recorder.lock().quiet_from = self.cluster.time.get();
        Ok(())
    }

    fn quiet(&mut self) -> Result<(), Violation> {
        for number in 0..self.workload.hosts.len() {
            work::spawn_tasks(self.cluster.process(number), number, false, &self.workload, &self.recorder);
        }
        self.finish(self.bounds.cleanup + self.bounds.overrun)
    }

    /// Runs until all tasks have finished. After `cleanup` more, no name may be taken or have a waiter.
    fn finish(&mut self, cleanup: u64) -> Result<(), Violation> {
        if !self.cluster.run_until(self.cluster.time.get() + self.bounds.phase, None, Cluster::is_done) {
            return Err(check::never_served(&self.recorder.lock(), &self.bounds));
        }
        let at = self.cluster.time.get() + cleanup;
        self.cluster.run_until(at, None, |_| false);
        match self.records.as_ref().map_or_else(|| self.store.blocked_name(), Records::blocked_name) {
            Some(name) => {
                Err(Violation { at, what: format!("cleanup: {name} after all tasks have finished") })
            }
            None => Ok(()),
        }
    }
}
