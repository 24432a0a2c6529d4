//! One run of the scenario `leases`.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::PoisonError;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold_conformance::history::{Event, History, Recorder, excerpt};
use leasehold_core::{LeaseName, Settings, Wait, Wakeups};

use crate::clock::MachineClock;
use crate::cluster::Cluster;
use crate::counts::Counts;
use crate::judge;
use crate::link::{Ears, Link};
use crate::net::Net;
use crate::plan::{Kind, Plan, SECOND};
use crate::process::Process;
use crate::records::Records;
use crate::search::Outcome;
use crate::store::Store;
use crate::work::{Contender, Journal};

/// Everything of a run that outlives a process.
#[derive(Clone)]
pub(crate) struct World {
    pub(crate) net: Net,
    pub(crate) store: Store,
    pub(crate) records: Option<Records>,
    pub(crate) ears: Ears,
    pub(crate) kind: Kind,
    pub(crate) ttl: Duration,
    pub(crate) timeout: Duration,
}

impl World {
    pub(crate) fn connect(&self, number: usize, clock: Arc<MachineClock>) -> (Process, Link) {
        Process::start(clock, self.timeout, |context| {
            let way = (number, self.net.clone(), self.store.clone(), Arc::clone(&self.ears));
            let link = Link::new(self.kind, way, context, (self.ttl, self.timeout));
            match &self.records {
                Some(records) => (records.audited(number, link.context.clone()), link),
                None => (Arc::new(link.clone()) as _, link),
            }
        })
    }
}

struct Run {
    cluster: Cluster,
    plan: Plan,
    world: World,
    record: Journal,
}

/// `store` replaces the kind of store that the seed draws. Only a record store `is_replicated`.
pub(crate) fn simulate(seed: u64, store: Option<Kind>, is_replicated: bool) -> Outcome {
    // The product's own jitter draws from the thread's generator.
    fastrand::seed(seed);
    drop(Counts::take());
    let mut run = Run::new(seed, store);
    if let Some(records) = run.world.records.as_mut().filter(|_| is_replicated) {
        records.replicate(&mut run.cluster);
    }
    let violation = run.go().err();
    let history = run.record.recorder.history().expect("what was recorded is a history");
    let history = history.expect("a run is shorter than a recording may be");
    let verdict = judge::verdict(&history, &run.plan, run.world.timeout);
    let violation = violation.or_else(|| {
        let found = verdict.violations.first()?;
        Some(format!("{found}\n{:?}\n{}", run.plan, excerpt(&history.about(&found.name), 400)))
    });
    drop(run);
    let mut counts = Counts::take();
    counts.count("grants", verdict.grants as u64);
    counts.count("refusals", verdict.refusals as u64);
    counts.count("takeovers", verdict.takeovers as u64);
    counts.count("losses", verdict.losses as u64);
    Outcome { seed, violation, counts, digest: digest(&history) }
}

/// A hash of every field that this scenario records. Hashing the events' JSON would take longer than the run.
fn digest(history: &History) -> u64 {
    let mut hasher = DefaultHasher::new();
    let events = history
        .operations
        .iter()
        .flat_map(|operation| std::iter::once(&operation.invoke).chain(operation.end.as_ref()));
    for event in events.chain(&history.moments) {
        let Event { op, kind, action, name, owner, at_ns, seq, token, until_ns, released, line, .. } = event;
        (op, kind, action, name, owner, at_ns, seq, token, until_ns, released, line).hash(&mut hasher);
    }
    hasher.finish()
}

impl Run {
    fn new(seed: u64, store: Option<Kind>) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut plan = Plan::draw(&mut rng);
        plan.store = store.unwrap_or(plan.store);
        let mut cluster = Cluster::new(plan.clone(), rng);
        let ttl = Duration::from_nanos(plan.ttl);
        let timeout = ttl / cluster.rng.u32(2..6);
        let world = World {
            records: (plan.store == Kind::Records).then(|| Records::draw(&mut cluster, timeout)),
            net: cluster.net.clone(),
            store: Store::new(Arc::clone(&cluster.store_clock)),
            ears: Arc::new((0..plan.processes).map(|_| Wakeups::new()).collect()),
            kind: plan.store,
            ttl,
            timeout,
        };
        let names = (0..plan.names).map(|n| LeaseName::new(format!("n{n}")).expect("a legal name")).collect();
        let record = Journal {
            recorder: Recorder::new(),
            observer: MachineClock::exact(&cluster.time).into_context(),
            names,
            stop: Arc::default(),
            calm: plan.is_calm(),
            broken: Arc::default(),
        };
        Run { cluster, plan, world, record }
    }

    /// Contention under faults, then a calm in which every name becomes free.
    fn go(&mut self) -> Result<(), String> {
        let (world, record, tasks) = (self.world.clone(), self.record.clone(), self.plan.tasks);
        self.cluster.run_with_faults(move |number, starts, clock| {
            let (mut process, link) = world.connect(number, clock);
            let line = format!("p{number}.{starts}");
            for task in 0..tasks {
                process.spawn(Contender::of(&process, &link, &record, world.ttl, &line, task).contend());
            }
            process
        });
        self.record.stop.store(true, Ordering::Relaxed);
        // Whoever waits has its time, and then the last one holds for as long as it works.
        let calm = self.plan.length + self.plan.ttl * 30 + SECOND * 60;
        if !self.cluster.run_until(calm, None, Cluster::is_done) {
            return Err(format!("somebody is still at it after the calm\n{:?}", self.plan));
        }
        let broken = self.record.broken.lock().unwrap_or_else(PoisonError::into_inner).take();
        let broken = broken.or_else(|| self.world.records.as_ref()?.broken.get().cloned());
        match broken.or_else(|| self.world.store.lock().broken.take()) {
            Some(broken) => Err(format!("{broken}\n{:?}", self.plan)),
            None => Ok(()),
        }?;
        // The last fault may outlast everybody's work: until then nobody is granted anything.
        let store_runs = self.world.net.store_runs_from().max(self.cluster.time.get());
        self.cluster.run_until(store_runs, None, |_| false);
        self.everything_is_free()
    }

    fn everything_is_free(&mut self) -> Result<(), String> {
        let granted = Arc::new(AtomicU64::new(0));
        for name in self.record.names.clone() {
            let (client, ttl) = (self.cluster.process(0).client.clone(), self.world.ttl);
            let granted = Arc::clone(&granted);
            let ask = async move {
                let settings = Settings::new().ttl(ttl);
                if let Ok(lease) = client.acquire(&name, &settings, Wait::AtMost(ttl * 3)).await {
                    granted.fetch_add(1, Ordering::Relaxed);
                    drop(lease);
                }
            };
            self.cluster.process(0).spawn(ask);
        }
        let end = self.cluster.time.get() + self.plan.ttl * 10;
        self.cluster.run_until(end, None, |cluster| cluster.process(0).is_done());
        let granted = granted.load(Ordering::Relaxed) as usize;
        if granted == self.record.names.len() {
            return Ok(());
        }
        Err(format!("{granted} of {} names are free in the end\n{:?}", self.record.names.len(), self.plan))
    }
}
