//! The scenario `recovery`: the server restarts or fails over without its last writes, under every kind of lock.
//!
//! Each task takes a lock again and again, by a try or a wait. Some of them use a new client each time, as a cron job does.

mod check;
mod store;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use leasehold_core::backend::LatestIncarnation;
use leasehold_core::{BackendContext, Error, Lease, LeaseBackend, LeaseClient};

use self::check::{Answer, Call, History, Hold, Incident, Kind, LIMIT};
use self::store::{Event, Link, Setup, Store};
use crate::clock::TrueTime;
use crate::cluster::Cluster;
use crate::counts::Counts;
use crate::net::Net;
use crate::plan::{self, DRIFT_PPM_MAX, MS, Plan, SECOND, Weather};
use crate::process::Process;
use crate::search::Outcome;

/// What has to happen in a search that is to prove something.
pub(crate) const REQUIRED: &[&str] = &[
    "restart",
    "restart without any data",
    "failover",
    "event during a delay",
    "event that lost nothing",
    "forgotten holder went on working: Writer",
    "forgotten holder went on working: Reader",
    "forgotten holder went on working: Permit",
    "surviving lease outlasted the delay",
    "try refused by the delay",
    "new client refused by the delay",
    "wait served after the delay",
];

const LOCK: &str = "table";
/// How often a holder checks its lease.
const CHECK_EVERY: Duration = Duration::from_millis(50);

#[derive(Clone)]
struct Stage {
    time: TrueTime,
    net: Net,
    store: Store,
    setup: Setup,
    ttl: u64,
    /// The name of the semaphore.
    pool: &'static str,
    /// When the tasks begin no further call.
    ends: u64,
    history: Arc<Mutex<History>>,
}

impl Stage {
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn timeout(&self) -> Duration {
        Duration::from_nanos(self.ttl / 4)
    }

    fn link(&self, process: usize, context: BackendContext) -> Arc<dyn LeaseBackend> {
        let (net, store, latest) = (self.net.clone(), self.store.clone(), LatestIncarnation::default());
        Arc::new(Link { process, net, store, context, timeout: self.timeout(), setup: self.setup, latest })
    }

    /// `renewed` makes a new client for each call.
    async fn play(
        self,
        mut rng: fastrand::Rng,
        client: LeaseClient,
        context: BackendContext,
        renewed: Option<impl Fn() -> LeaseClient>,
    ) {
        while self.time.get() < self.ends {
            let client = renewed.as_ref().map_or_else(|| client.clone(), |new| new());
            let kind = [Kind::Writer, Kind::Reader, Kind::Permit][rng.usize(..3)];
            let lock = match kind {
                Kind::Writer => client.lock(LOCK),
                Kind::Reader => client.lock(LOCK).shared(),
                Kind::Permit => client.lock(self.pool).limit(LIMIT),
            };
            let (lock, is_try, began) =
                (lock.ttl(Duration::from_nanos(self.ttl)), rng.bool(), self.time.get());
            let acquired = if is_try { lock.try_acquire().await } else { lock.acquire().await };
            let answer = match &acquired {
                Ok(_) => Answer::Granted,
                Err(error) if error.is_held() => Answer::Held,
                Err(Error::Backend(error)) => match error.recovers_in() {
                    Some(left) => Answer::Recovering { left: left.as_nanos() as u64 },
                    None => Answer::Failed,
                },
                Err(_) => Answer::Failed,
            };
            let (ended, is_new) = (self.time.get(), renewed.is_some());
            self.history().calls.push(Call { is_try, is_new, began, ended, answer });
            if let Ok(lease) = acquired {
                let length = if rng.u32(..4) == 0 { self.ttl * 3 } else { self.ttl / 2 };
                self.work(kind, &lease, rng.u64(..length), &context).await;
                drop(lease.release().await);
            }
            context.sleep(Duration::from_nanos(rng.u64(..self.ttl / 2))).await;
        }
    }

    async fn work(&self, kind: Kind, lease: &Lease, length: u64, context: &BackendContext) {
        let from = self.time.get();
        let mut until = from;
        while lease.check().is_ok() {
            until = self.time.get();
            if until >= from + length {
                break;
            }
            context.sleep(CHECK_EVERY).await;
        }
        self.history().holds.push(Hold { kind, from, until, was_lost: lease.check().is_err() });
    }
}

/// The plan ends when the first clients have connected.
fn draw_plan(rng: &mut fastrand::Rng) -> Plan {
    Plan {
        store: plan::Kind::Value,
        processes: rng.usize(3..=5),
        tasks: rng.usize(1..=2),
        names: 2,
        ttl: [3, 5, 10][rng.usize(..3)] * SECOND,
        weather: Weather::default(),
        cuts: None,
        pauses: None,
        crashes: None,
        store_freezes: None,
        store_restarts: None,
        wall_steps: None,
        lag: 0,
        drift_ppm: if rng.bool() { DRIFT_PPM_MAX } else { 0 },
        length: SECOND,
    }
}

/// Runs one seed. Without `has_delay` the store hides its incarnations, which the checks must notice.
pub fn simulate_recovery(seed: u64, has_delay: bool) -> Outcome {
    // The product's own jitter draws from the thread's generator.
    fastrand::seed(seed);
    drop(Counts::take());
    let mut rng = fastrand::Rng::with_seed(seed);
    let plan = draw_plan(&mut rng);
    let is_durable = rng.u32(..5) == 0;
    let setup = Setup {
        is_durable,
        // A replica that does not show its promotion cannot show that it has every write.
        shows_promotions: rng.bool() || is_durable,
        grants_permits: rng.bool(),
        sends_note: rng.bool(),
        has_delay,
    };
    let history = run(Cluster::new(plan.clone(), rng), setup);
    let violation =
        history.judge(plan.ttl).err().map(|broken| format!("{broken}\n{setup:?}\n{history:#?}\n{plan:?}"));
    let mut hasher = DefaultHasher::new();
    history.hash(&mut hasher);
    Outcome { seed, violation, counts: Counts::take(), digest: hasher.finish() }
}

fn run(mut cluster: Cluster, setup: Setup) -> History {
    let Plan { ttl, processes, tasks, length, .. } = cluster.plan;
    let (time, net, events) = (cluster.time.clone(), cluster.net.clone(), cluster.rng.u64(1..=3));
    for number in 0..processes {
        net.set_latency(number, cluster.rng.u64(..25 * MS));
    }
    let (store, ends) = (Store::new(&time, setup), length + ttl * (3 * events + 3));
    let pool = if cluster.rng.bool() { "pool" } else { LOCK };
    let history = Arc::new(Mutex::new(History { has_one_name: pool == LOCK, ..History::default() }));
    let stage = Stage { time, net, store, setup, ttl, pool, ends, history };
    let (shared, mut rng) = (stage.clone(), cluster.rng.fork());
    cluster.run_with_faults(move |number, _, clock| {
        let timeout = shared.timeout();
        let (mut process, ()) = Process::start(clock, timeout, |context| (shared.link(number, context), ()));
        for _ in 0..tasks {
            let (stage, watchdog) = (shared.clone(), process.watchdog.clone());
            let renewed = rng.bool().then_some(move || {
                let link = stage.link(number, watchdog.context());
                LeaseClient::with_default_timeout(link, &watchdog, timeout).without_clean_up()
            });
            let role =
                shared.clone().play(rng.fork(), process.client.clone(), process.context.clone(), renewed);
            process.spawn(role);
        }
        process
    });
    for _ in 0..events {
        let at = stage.time.get() + cluster.rng.u64(ttl / 4..ttl * 5 / 2);
        cluster.run_until(at, None, |_| false);
        strike(&mut cluster, &stage);
    }
    let is_done = cluster.run_until(ends + ttl * 4 * (processes * tasks) as u64, None, Cluster::is_done);
    let mut history = stage.history().clone();
    (history.is_done, history.noticed) = (is_done, stage.store.lock().noticed[1..].to_vec());
    history
}

/// The server is down for a moment, and another one takes its place. Some holders cannot reach that one for a while.
fn strike(cluster: &mut Cluster, stage: &Stage) {
    let Stage { setup, ttl, .. } = *stage;
    let down = cluster.rng.u64(MS..ttl / 8);
    let at = stage.time.get() + down;
    stage.net.stop_store(down, true);
    cluster.run_until(at, None, |_| false);
    let event = if cluster.rng.bool() { Event::Restart } else { Event::Failover };
    // A server that hides its promotions is recognised only by the note, so it has to keep the first one.
    let is_emptied = !setup.is_durable && setup.shows_promotions && cluster.rng.u32(..4) == 0;
    let kept_until = match is_emptied {
        _ if setup.is_durable => u64::MAX,
        true => 0,
        false => at.saturating_sub(cluster.rng.u64(..ttl * 2)).max(cluster.plan.length),
    };
    Counts::add(match event {
        Event::Restart if is_emptied => "restart without any data",
        Event::Restart => "restart",
        Event::Failover => "failover",
    });
    stage.store.lock().suffer(event, kept_until);
    let tells_time = event == Event::Restart;
    stage.history().incidents.push(Incident { at, kept_until, tells_time });
    if cluster.rng.bool() {
        let number = cluster.rng.usize(..cluster.plan.processes);
        stage.net.cut(number, cluster.rng.u64(..ttl));
    }
}
