//! The scenario `failover`: a periodic job ends while its store is away, with default timeouts, and other hosts wait for it.
//!
//! Process 0 holds the job's lock when the outage begins.

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use leasehold_core::{BackendContext, Error, Lease, LeaseBackend, LeaseClient};

use super::link::Link;
use super::plan::{self, Modes};
use super::store::{Queues, Store};
use crate::clock::TrueTime;
use crate::cluster::Cluster;
use crate::counts::Counts;
use crate::plan::{DRIFT_PPM_MAX, Kind, MS, Plan, SECOND, Weather};
use crate::process::Process;
use crate::records::Records;
use crate::search::Outcome;

/// What has to happen in a search that is to prove something.
pub(crate) const REQUIRED: &[&str] = &[
    "outage: Down",
    "outage: Frozen",
    "outage: Silent",
    "recorded under a valid lease",
    "recorded after the lease had expired",
    "failed job ran again after the outage",
    "job with another key ran after the outage",
];

const HOLDER: usize = 0;
/// The default timeout of a request on Redis and PostgreSQL.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// From the store's return until the name is in use again.
const IDLE_MAX: u64 = 5 * SECOND;

#[derive(Clone, Copy, Debug)]
enum Outage {
    /// Requests fail at once.
    Down,
    /// Requests are applied when the store returns.
    Frozen,
    /// Requests get lost.
    Silent,
}

/// In true time. The outage begins at the end of the plan.
#[derive(Clone, Copy, Debug)]
struct Script {
    outage: Outage,
    returns: u64,
    work_ends: u64,
    work_succeeds: bool,
    /// The waiters run another key under the same name.
    has_other_key: bool,
}

#[derive(Clone, Debug, Default, Hash)]
struct Seen {
    /// When the holder's lease was to expire, as of the end of its work. None if the lease ended first.
    finished_before: Option<u64>,
    /// Each process's result, and its time.
    results: Vec<(usize, u64, Result<bool, String>)>,
    /// When the work of a waiter began.
    starts: Vec<u64>,
}

#[derive(Clone)]
struct Stage {
    time: TrueTime,
    ttl: Duration,
    script: Script,
    seen: Arc<Mutex<Seen>>,
}

impl Stage {
    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn play(self, number: usize, client: LeaseClient, context: BackendContext) {
        let key = if number != HOLDER && self.script.has_other_key { "other" } else { "key" };
        let job = client.lock("job").ttl(self.ttl).once_for(key);
        if number != HOLDER {
            context.sleep(Duration::from_secs(1)).await;
        }
        let stage = self.clone();
        let ran = job.run(async move |lease: &Lease| {
            if number != HOLDER {
                stage.seen().starts.push(stage.time.get());
                return Ok(());
            }
            context.sleep(Duration::from_nanos(stage.script.work_ends - stage.time.get())).await;
            let left = lease.remaining().as_nanos() as u64;
            stage.seen().finished_before = (left > 0).then(|| stage.time.get() + left);
            if stage.script.work_succeeds { Ok(()) } else { Err(Error::Other(Box::new(fmt::Error))) }
        });
        let result = ran.await.map(|ran| ran.is_some()).map_err(|error| error.to_string());
        self.seen().results.push((number, self.time.get(), result));
    }
}

/// The plan has no faults, and ends with the start of the outage.
fn draw_plan(rng: &mut fastrand::Rng) -> Plan {
    let ttl = [30, 30, 30, 120][rng.usize(..4)] * SECOND;
    Plan {
        store: if rng.u32(..4) == 0 { Kind::Records } else { Kind::Value },
        processes: rng.usize(2..=3),
        tasks: 1,
        names: 1,
        ttl,
        weather: Weather::default(),
        cuts: None,
        pauses: None,
        crashes: None,
        store_freezes: None,
        store_restarts: None,
        wall_steps: None,
        lag: 0,
        drift_ppm: if rng.bool() { DRIFT_PPM_MAX } else { 0 },
        length: rng.u64(3 * SECOND..3 * SECOND + ttl / 2),
    }
}

pub(crate) fn simulate(seed: u64) -> Outcome {
    // The product's own jitter draws from the thread's generator.
    fastrand::seed(seed);
    drop(Counts::take());
    let mut rng = fastrand::Rng::with_seed(seed);
    let plan = draw_plan(&mut rng);
    let length = rng.u64(5 * SECOND..45 * SECOND);
    let script = Script {
        outage: [Outage::Down, Outage::Frozen, Outage::Silent][rng.usize(..3)],
        returns: plan.length + length,
        work_ends: plan.length + rng.u64(SECOND / 2..length.min(35 * SECOND) - SECOND / 2),
        work_succeeds: rng.u32(..4) > 0,
        has_other_key: rng.u32(..4) == 0,
    };
    Counts::add(match script.outage {
        Outage::Down => "outage: Down",
        Outage::Frozen => "outage: Frozen",
        Outage::Silent => "outage: Silent",
    });
    let (seen, lag) = run(Cluster::new(plan.clone(), rng), seed, script);
    let violation =
        judge(&plan, script, lag, &seen).map(|broken| format!("{broken}\n{script:?}\n{seen:?}\n{plan:?}"));
    let mut hasher = DefaultHasher::new();
    seen.hash(&mut hasher);
    Outcome { seed, violation, counts: Counts::take(), digest: hasher.finish() }
}

/// Also returns how late the store's clients may notice an expiry.
fn run(mut cluster: Cluster, seed: u64, script: Script) -> (Seen, u64) {
    let (_, mut workload) = plan::draw(&mut cluster.rng, Some(Modes::Native));
    workload.timeout = REQUEST_TIMEOUT;
    let store = Store::new(&cluster, Queues::of(seed), false);
    let records = (cluster.plan.store == Kind::Records).then(|| Records::draw(&mut cluster, REQUEST_TIMEOUT));
    let lag = records.as_ref().map(|records| records.options.profile().expiry_lag).unwrap_or_default();
    for number in 0..cluster.plan.processes {
        let latency = cluster.rng.u64(..5 * MS);
        cluster.net.set_latency(number, latency);
    }
    let ttl = Duration::from_nanos(cluster.plan.ttl);
    let stage = Stage { time: cluster.time.clone(), ttl, script, seen: Arc::default() };
    let (net, shared) = (cluster.net.clone(), stage.clone());
    cluster.run_with_faults(move |number, _, clock| {
        let (mut process, ()) = Process::start(clock, LeaseClient::OPERATION_TIMEOUT, |context| {
            let backend: Arc<dyn LeaseBackend> = match &records {
                Some(records) => Arc::new(records.backend(number, context)),
                None => Arc::new(Link::new(number, &net, &store, context, &workload)),
            };
            (backend, ())
        });
        let role = shared.clone().play(number, process.client.clone(), process.context.clone());
        process.spawn(role);
        process
    });
    let length = script.returns - cluster.time.get();
    match script.outage {
        Outage::Down => cluster.net.stop_store(length, true),
        Outage::Frozen => cluster.net.stop_store(length, false),
        Outage::Silent => (0..cluster.plan.processes).for_each(|number| cluster.net.cut(number, length)),
    }
    cluster.run_until(script.returns + cluster.plan.ttl * 2, None, Cluster::is_done);
    let seen = stage.seen().clone();
    (seen, lag.as_nanos() as u64)
}

fn judge(plan: &Plan, script: Script, lag: u64, seen: &Seen) -> Option<&'static str> {
    let is_finished = script.work_succeeds && seen.finished_before.is_some();
    let (holder, waiters): (Vec<_>, Vec<_>) = seen.results.iter().partition(|(number, ..)| *number == HOLDER);
    let expected_runs = usize::from(script.has_other_key || !is_finished);
    if seen.results.len() < plan.processes {
        return Some("deadlock: a run did not end");
    }
    if waiters.iter().any(|(_, _, result)| result.is_err()) {
        return Some("waiting: a waiter did not outlast the outage");
    }
    if seen.starts.len() != expected_runs {
        return Some("periods: finished work ran again, or unfinished work did not");
    }
    if is_finished && holder[0].2 != Ok(true) {
        return Some("records: work that finished under a valid lease was not reported as done");
    }
    let first_served = waiters.iter().map(|(_, at, _)| *at).chain(seen.starts.iter().copied()).min();
    if first_served > Some(script.returns + IDLE_MAX + lag) {
        return Some("progress: the name stayed unused for more than 5 s after the outage");
    }
    if is_finished && seen.finished_before < Some(script.returns) {
        Counts::add("recorded after the lease had expired");
    } else if is_finished {
        Counts::add("recorded under a valid lease");
    }
    if expected_runs > 0 {
        Counts::add(match script.has_other_key {
            true => "job with another key ran after the outage",
            false => "failed job ran again after the outage",
        });
    }
    None
}
