//! The scenario `crowd`: more readers renew one record than it takes writes, so they carry each other's renewals.
//!
//! After the faults, all readers must get in and stay. Then they are cut off one by one, and a writer takes over.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use leasehold_core::{BackendContext, LeaseBackend, Lock};

use crate::clock::TrueTime;
use crate::cluster::Cluster;
use crate::counts::Counts;
use crate::plan::{Kind, Plan, SECOND};
use crate::process::Process;
use crate::records::Records;
use crate::search::Outcome;

/// What has to happen in a search that is to prove something.
pub(crate) const REQUIRED: &[&str] = &[
    "renewal posted",
    "reply lost: swap",
    "process restarted",
    "coarse clock",
    "batch read",
    "durable read",
    "reader lost",
];

const NAME: &str = "doc";
/// The other processes read.
const WRITER: usize = 0;
/// The round trips of the slowest link that fit into a TTL: 500 ms with the default one.
const TRIPS_PER_TTL: u64 = 60;
/// More than the polls and round trips that notice an expiry and take the name.
const HANDOVER: u64 = 2 * SECOND;

/// In true time.
#[derive(Clone, Debug, Default, Hash)]
struct Times {
    /// For each process, until when its last lease was known to be valid.
    valid_until: Vec<u64>,
    last_loss: u64,
    /// When the record first gave a reader less time than the reader counted on.
    uncovered: Option<u64>,
    written: Option<u64>,
}

#[derive(Clone)]
struct Stage {
    time: TrueTime,
    ttl: Duration,
    records: Records,
    times: Arc<Mutex<Times>>,
}

impl Stage {
    fn times(&self) -> MutexGuard<'_, Times> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self, process: &Process) -> Lock {
        process.client.lock(NAME).ttl(self.ttl)
    }

    async fn read(self, number: usize, lock: Lock, context: BackendContext) {
        loop {
            let Ok(lease) = lock.acquire().await else { continue };
            while lease.check().is_ok() {
                let (left, now) = (lease.remaining(), self.time.get());
                if self.records.time_of_reader(NAME, &lease.fingerprint()) < left {
                    self.times().uncovered.get_or_insert(now);
                }
                // Its clock may be a hundredth fast.
                self.times().valid_until[number] = now + left.as_nanos() as u64 / 100 * 99;
                context.sleep(self.ttl / 10).await;
            }
            Counts::add("reader lost");
            self.times().last_loss = self.time.get();
        }
    }

    async fn write(self, lock: Lock) {
        if lock.acquire().await.is_ok() {
            self.times().written = Some(self.time.get());
        }
    }
}

pub(crate) fn simulate(seed: u64) -> Outcome {
    // The product's own jitter draws from the thread's generator.
    fastrand::seed(seed);
    drop(Counts::take());
    let mut rng = fastrand::Rng::with_seed(seed);
    let plan = Plan::draw(&mut rng);
    let (processes, length) = (1 + rng.usize(24..=40), plan.ttl * 3);
    let plan = Plan { store: Kind::Records, processes, wall_steps: None, length, ..plan };
    let (mut cluster, ttl) = (Cluster::new(plan.clone(), rng), Duration::from_nanos(plan.ttl));
    let mut records = Records::draw(&mut cluster, ttl / 6);
    records.options.has_queue = true;
    let times = Arc::new(Mutex::new(Times { valid_until: vec![0; processes], ..Times::default() }));
    let stage = Stage { time: cluster.time.clone(), ttl, records, times };
    let broken = run(&mut cluster, &stage).err();
    drop(cluster);
    let times = stage.times().clone();
    let broken =
        times.uncovered.map(|_| "cover: a reader's lease outlasts its entry in the record").or(broken);
    let violation =
        broken.map(|broken| format!("{broken}\n{times:?}\n{plan:?}\n{:?}", stage.records.options));
    let mut hasher = DefaultHasher::new();
    times.hash(&mut hasher);
    Outcome { seed, violation, counts: Counts::take(), digest: hasher.finish() }
}

fn run(cluster: &mut Cluster, stage: &Stage) -> Result<(), &'static str> {
    let (Plan { ttl, processes, weather, .. }, shared) = (cluster.plan.clone(), stage.clone());
    // Single reads reach only three mailboxes, which serve so many readers at half the distance.
    let trips = if stage.records.options.keys_per_read > 1 { TRIPS_PER_TTL } else { TRIPS_PER_TTL * 2 };
    let slowest = ttl / trips / 2;
    for number in 0..processes {
        let latency = cluster.rng.u64(slowest * 3 / 4..=slowest);
        cluster.net.set_latency(number, latency);
    }
    cluster.run_with_faults(move |number, _, clock| {
        let (mut process, ()) = Process::start(clock, shared.records.options.op_timeout, |context| {
            let backend: Arc<dyn LeaseBackend> = Arc::new(shared.records.backend(number, context));
            (backend, ())
        });
        if number != WRITER {
            process.spawn(shared.clone().read(
                number,
                shared.lock(&process).shared(),
                process.context.clone(),
            ));
        }
        process
    });

    // A slow request may have a slow reply, and a lease that the faults have doomed lasts for up to a TTL.
    let calm_from = cluster.faults_end().max(cluster.time.get()) + weather.slow_max * 2 + ttl;
    cluster.run_until(calm_from, None, |_| false);
    let all_read = |_: &mut Cluster| stage.times().valid_until[1..].iter().all(|at| *at > stage.time.get());
    if !cluster.run_until(calm_from + ttl * 10, None, all_read) {
        return Err("progress: a reader was not admitted");
    }
    cluster.run_until(cluster.time.get() + ttl * 2, None, |_| false);
    // A reader notices its loss at its next check.
    if stage.times().last_loss > calm_from + ttl / 10 {
        return Err("liveness: a reader lost its lease without a fault");
    }

    let writer = cluster.process(WRITER);
    writer.spawn(stage.clone().write(stage.lock(writer)));
    for number in 1..processes {
        let next = cluster.time.get() + cluster.rng.u64(..ttl / 40);
        cluster.run_until(next, None, |_| false);
        cluster.net.cut(number, ttl * 10);
    }
    let lag = stage.records.options.profile().expiry_lag.as_nanos() as u64;
    // The store's TTL includes the margins for drift.
    let due = cluster.time.get() + ttl + ttl / 10 + lag + HANDOVER;
    cluster.run_until(due, None, |_| stage.times().written.is_some());
    let times = stage.times();
    let written = times.written.ok_or("progress: the writer was not served in time")?;
    match times.valid_until.iter().any(|until| written < *until) {
        true => Err("exclusion: the writer took over while a reader's lease was valid"),
        false => Ok(()),
    }
}
