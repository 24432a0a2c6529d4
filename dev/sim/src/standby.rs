//! The scenario `standby`: the store misleads standbys about a leader, and they go by what they have seen.
//!
//! Process 0 leads. After the mishap it is cut off, so that the standbys have to take over.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use leasehold_core::{BackendContext, LeaseBackend, LeaseClient, LeaseName, Settings, Wait};

use crate::clock::TrueTime;
use crate::cluster::Cluster;
use crate::counts::Counts;
use crate::plan::{DRIFT_PPM_MAX, Kind, MS, Plan, SECOND, Weather};
use crate::process::Process;
use crate::records::Records;
use crate::search::Outcome;

/// What has to happen in a search that is to prove something.
pub(crate) const REQUIRED: &[&str] =
    &["write through a slow server", "record of a leader vanished", "coarse clock", "clock drifts"];

const LEADER: usize = 0;
const NAME: &str = "job";
/// How often the leader checks its lease.
const CHECK_EVERY: Duration = Duration::from_millis(50);
/// More than the polls and round trips that notice an expiry and serve two standbys in turn.
const HANDOVERS: u64 = 4 * SECOND;

#[derive(Clone, Copy, Debug)]
enum Mishap {
    /// The leader moves to a server whose clock is further behind than the store declares.
    SlowServer { behind_us: u64 },
    /// Somebody deletes the record.
    Deletion,
}

/// In true time.
#[derive(Clone, Debug, Default, Hash)]
struct Times {
    /// The last check that the leader's lease passed.
    led_until: u64,
    /// The grants of the standbys.
    served: Vec<u64>,
}

#[derive(Clone)]
struct Stage {
    time: TrueTime,
    ttl: Duration,
    times: Arc<Mutex<Times>>,
}

impl Stage {
    fn times(&self) -> MutexGuard<'_, Times> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn play(self, number: usize, client: LeaseClient, context: BackendContext) {
        if number != LEADER {
            context.sleep(self.ttl / 4).await;
        }
        let (name, settings) = (LeaseName::new(NAME).expect("a legal name"), Settings::new().ttl(self.ttl));
        let Ok(lease) = client.acquire(&name, &settings, Wait::Forever).await else { return };
        if number != LEADER {
            self.times().served.push(self.time.get());
            return;
        }
        while lease.check().is_ok() {
            self.times().led_until = self.time.get();
            context.sleep(CHECK_EVERY).await;
        }
    }
}

/// The plan has no faults, and ends with the mishap.
fn draw_plan(rng: &mut fastrand::Rng) -> Plan {
    let ttl = [2, 3, 5, 10][rng.usize(..4)] * SECOND;
    Plan {
        store: Kind::Records,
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
        length: rng.u64(ttl..ttl * 3),
    }
}

pub(crate) fn simulate(seed: u64) -> Outcome {
    // The product's own jitter draws from the thread's generator.
    fastrand::seed(seed);
    drop(Counts::take());
    let mut rng = fastrand::Rng::with_seed(seed);
    let plan = draw_plan(&mut rng);
    let mishap = match rng.bool() {
        true => Mishap::SlowServer { behind_us: rng.u64(15_000_000..60_000_000) },
        false => Mishap::Deletion,
    };
    let cut_at = plan.length + if rng.u32(..4) == 0 { 0 } else { rng.u64(..plan.ttl * 2) };
    let (times, poll) = run(Cluster::new(plan.clone(), rng), mishap, cut_at);
    let violation = judge(&plan, mishap, cut_at, poll, &times)
        .map(|broken| format!("{broken}\n{mishap:?}, cut at {cut_at}\n{times:?}\n{plan:?}"));
    let mut hasher = DefaultHasher::new();
    times.hash(&mut hasher);
    Outcome { seed, violation, counts: Counts::take(), digest: hasher.finish() }
}

/// Also returns the poll interval.
fn run(mut cluster: Cluster, mishap: Mishap, cut_at: u64) -> (Times, u64) {
    let ttl = Duration::from_nanos(cluster.plan.ttl);
    let records = Records::draw(&mut cluster, ttl / 2);
    for number in 0..cluster.plan.processes {
        let latency = cluster.rng.u64(..15 * MS);
        cluster.net.set_latency(number, latency);
    }
    let stage = Stage { time: cluster.time.clone(), ttl, times: Arc::default() };
    let (store, shared) = (records.clone(), stage.clone());
    cluster.run_with_faults(move |number, _, clock| {
        let (mut process, ()) = Process::start(clock, ttl / 2, |context| {
            let backend: Arc<dyn LeaseBackend> = Arc::new(store.backend(number, context));
            (backend, ())
        });
        let role = shared.clone().play(number, process.client.clone(), process.context.clone());
        process.spawn(role);
        process
    });
    match mishap {
        Mishap::SlowServer { behind_us } => records.move_to_slow_server(LEADER, behind_us),
        Mishap::Deletion => {
            if records.delete(&format!("lease/{NAME}")) {
                Counts::add("record of a leader vanished");
            }
        }
    }
    cluster.run_until(cut_at, None, |_| false);
    let rest = cluster.plan.ttl * 3 + HANDOVERS;
    cluster.net.cut(LEADER, rest);
    cluster.run_until(cut_at + rest, None, Cluster::is_done);
    let times = stage.times().clone();
    (times, records.options.poll_interval.as_nanos() as u64)
}

fn judge(plan: &Plan, mishap: Mishap, cut_at: u64, poll: u64, times: &Times) -> Option<&'static str> {
    // With a wrong stamp, a standby can be early by the time between two of its reads.
    let (overlap_max, last_write) = match mishap {
        Mishap::SlowServer { .. } => (poll * 2, cut_at),
        Mishap::Deletion => (0, plan.length),
    };
    // The store's TTL includes the margins for drift.
    let due = last_write + plan.ttl + plan.ttl / 10 + HANDOVERS;
    if times.led_until + CHECK_EVERY.as_nanos() as u64 * 2 < plan.length {
        Some("setup: the leader did not lead until the mishap")
    } else if times.served.iter().any(|at| at + overlap_max <= times.led_until) {
        Some("exclusion: a standby took over while the leader's lease was valid")
    } else if times.served.len() + 1 < plan.processes || times.served.iter().any(|at| *at > due) {
        Some("progress: a standby was not served in time")
    } else {
        None
    }
}
