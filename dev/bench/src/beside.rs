//! Leases on a store beside what any lease there needs.
//!
//! A store brings a server of its own, a client of leasehold, and the bare client's pair: the least that writes down who
//! has a name, and that nobody has it any more. What is measured is the same for all of them.

#![allow(clippy::future_not_send, reason = "what measures is run by `block_on`")]

use std::time::{Duration, Instant};

use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use leasehold_core::{Lease, LeaseClient, LeaseName, Settings, TryAcquire, Watchdog};

use crate::memory::Failure;
use crate::report::{EACH, RATIO, Report, Target};
use crate::stats::percentile;
use crate::{alloc, among, handover};

/// Tasks at once.
pub const MANY: usize = 64;
/// Leases held at once.
pub const HELD: usize = 10_000;
/// Of the leases that are held: long enough for a busy machine to renew them all.
const HELD_TTL: Duration = Duration::from_secs(15);
/// Which percentile of its rounds stands for a side.
const BEST: u32 = 90;
/// Rounds that are made however long they take.
const ROUNDS_MIN: usize = 6;
/// Processes that hand a name around.
const WAITERS: usize = 50;

/// How long measurements take.
#[derive(Clone, Copy, Debug)]
pub struct Effort {
    /// Interleaved rounds.
    pub rounds: usize,
    /// What each side takes in a round, about; four times as long with [`MANY`] tasks.
    pub slice: Duration,
    /// Between two processes; a fifth of it among many.
    pub handovers: usize,
    /// Periods that held leases are renewed for.
    pub periods: u32,
    /// Skips counts, held leases and hand-overs.
    pub ratios_only: bool,
}

impl Effort {
    /// A measurement.
    pub const WHOLE: Effort = Effort {
        rounds: 31,
        slice: Duration::from_millis(40),
        handovers: 300,
        periods: 3,
        ratios_only: false,
    };
    /// A look.
    pub const QUICK: Effort =
        Effort { rounds: 9, slice: Duration::from_millis(10), handovers: 50, periods: 1, ratios_only: false };
}

/// A store on a server that was started for it.
pub(crate) trait Store: Sized {
    const NAME: &'static str;
    /// Names that operations are counted on, all held at once.
    const NAMES: usize = 200;
    /// What [`Store::writes`] counts.
    const WRITES: &'static str = "replicated writes";
    /// Most of them for an acquire, a release, and a try that is refused for the second time.
    const WRITES_MAX: [f64; 3] = [1.0, 1.0, 0.0];
    /// What keeps leases alive together, and the most requests that it takes in a period, with [`HELD`] leases in all.
    /// None where so many cannot be held.
    const KEPT_BY: Option<(&'static str, f64)>;
    /// Most tries that are refused for a grant among [`WAITERS`] processes, where the store wakes one of them.
    const REFUSED_MAX: Option<f64> = None;

    async fn open() -> Result<Self, Failure>;

    /// For other processes.
    fn url(&self) -> String;

    fn client(&self) -> &LeaseClient;

    fn watchdog(&self) -> &Watchdog;

    /// What the backend has sent so far.
    fn requests(&self) -> u64;

    /// What the server has written so far.
    fn writes(&self) -> Result<u64, Failure>;

    /// How many of what [`Store::KEPT_BY`] names there are.
    fn keepers(&self) -> usize {
        1
    }
}

/// A store whose yardstick is its bare client. The others are compared with [peer libraries](crate::peers).
pub(crate) trait Compared: Store {
    /// What the bare client's pair is.
    const BARE: &'static str;
    /// How near to it a lease must come, with one task and with [`MANY`].
    const RATIOS: [f64; 2];

    type Bare: Bare;

    /// A bare client for each name, which a task of its own uses; with as many connections as the backend has for them.
    async fn bare(&self, names: &[LeaseName]) -> Result<Vec<Self::Bare>, Failure>;
}

/// The bare client of one task.
pub(crate) trait Bare: Clone + Send + Sync + 'static {
    /// Writes down who has `name`, and that nobody has it any more.
    fn pair(&self, name: &LeaseName) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// Measures everything that stores have in common.
pub(crate) fn measure<S: Store>(report: &mut Report, effort: Effort) -> Result<(), Failure> {
    if effort.ratios_only {
        return Ok(());
    }
    let runtime = users_runtime()?;
    let store = runtime.block_on(S::open())?;
    runtime.block_on(async {
        measure_operations(report, &store).await?;
        measure_held(report, &store, effort.periods).await
    })?;
    measure_handovers(report, &store, effort.handovers)
}

/// The counts alone.
pub(crate) fn count<S: Store>(report: &mut Report) -> Result<(), Failure> {
    users_runtime()?.block_on(async { measure_operations(report, &S::open().await?).await })
}

/// The rates beside the bare client.
pub(crate) fn measure_ratios<S: Compared>(report: &mut Report, effort: Effort) -> Result<(), Failure> {
    users_runtime()?.block_on(async {
        let store = S::open().await?;
        for (tasks, least) in [1, MANY].into_iter().zip(S::RATIOS) {
            compare(report, &Pairs::on(&store, tasks, Target::AtLeast(least)).await?, effort).await?;
        }
        Ok(())
    })
}

/// The runtime that `#[tokio::main]` makes: what most programs run on.
pub(crate) fn users_runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread().enable_all().build()
}

pub(crate) fn names(prefix: &str, count: usize) -> Result<Vec<LeaseName>, Failure> {
    (0..count).map(|n| Ok(format!("bench/{prefix}/lease-number-{n:08}").parse()?)).collect()
}

fn held_by_somebody(name: &LeaseName) -> Failure {
    format!("{name} is held by somebody").into()
}

/// Leases beside the bare client: each task has a name of its own.
pub(crate) struct Pairs<B> {
    /// The store, and what is special about it.
    pub(crate) at: String,
    pub(crate) client: LeaseClient,
    /// What the bare client's pair is.
    pub(crate) bare: &'static str,
    /// For each name one.
    pub(crate) clients: Vec<B>,
    pub(crate) names: Vec<LeaseName>,
    /// How much of the bare client's pairs there are to be.
    pub(crate) least: Target,
}

impl<B: Bare> Pairs<B> {
    /// With so many tasks.
    pub(crate) async fn on<S: Compared<Bare = B>>(
        store: &S,
        tasks: usize,
        least: Target,
    ) -> Result<Self, Failure> {
        let names = names("pair", tasks)?;
        let many = if tasks == 1 { "1 task".to_owned() } else { format!("{tasks} tasks") };
        Ok(Pairs {
            at: format!("{}, {many}", S::NAME),
            client: store.client().clone(),
            bare: S::BARE,
            clients: store.bare(&names).await?,
            names,
            least,
        })
    }
}

pub(crate) async fn lease_pairs(client: LeaseClient, name: LeaseName, pairs: usize) -> Result<(), Failure> {
    let settings = Settings::new();
    for _ in 0..pairs {
        match client.try_acquire(&name, &settings).await? {
            TryAcquire::Granted(lease) => lease.release().await?,
            TryAcquire::Held(_) => return Err(held_by_somebody(&name)),
        }
    }
    Ok(())
}

async fn bare_pairs(bare: impl Bare, name: LeaseName, pairs: usize) -> Result<(), Failure> {
    for _ in 0..pairs {
        bare.pair(&name).await?;
    }
    Ok(())
}

/// Runs one round in `tasks` tasks; pairs per second.
async fn timed<F>(tasks: usize, pairs: usize, work: impl Fn(usize, usize) -> F) -> Result<f64, Failure>
where
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let began = Instant::now();
    let running: Vec<_> = (0..tasks).map(|task| tokio::spawn(work(task, pairs))).collect();
    for task in running {
        task.await??;
    }
    Ok((pairs * tasks) as f64 / began.elapsed().as_secs_f64())
}

/// Leases and the bare client in turn; reports how fast both are, and the ratio.
pub(crate) async fn compare<B: Bare>(
    report: &mut Report,
    pairs: &Pairs<B>,
    effort: Effort,
) -> Result<(), Failure> {
    // Two threads that count in one place would measure the counting.
    alloc::pause(true);
    let compared = alternate(pairs, effort).await;
    alloc::pause(false);
    compared?.report(report, &pairs.at, pairs.bare, pairs.least);
    Ok(())
}

/// How fast both sides were in each round, in pairs a second.
#[derive(Debug, Default)]
pub(crate) struct Rates {
    ours: Vec<f64>,
    theirs: Vec<f64>,
}

impl Rates {
    pub(crate) fn add(&mut self, ours: f64, theirs: f64) {
        self.ours.push(ours);
        self.theirs.push(theirs);
    }

    /// Of each side one of its best rounds counts: a neighbour only ever slows, and whoever wakes more threads suffers
    /// more of it.
    pub(crate) fn report(&self, report: &mut Report, at: &str, bare: &str, least: Target) {
        let (ours, theirs) = (percentile(&self.ours, BEST), percentile(&self.theirs, BEST));
        report.note(format!("{at}: acquire and release"), ours, "pairs/s");
        report.note(format!("{at}: {bare}"), theirs, "pairs/s");
        report.check(format!("{at}: lease over {bare}"), ours / theirs, RATIO, least);
    }
}

async fn alternate<B: Bare>(of: &Pairs<B>, effort: Effort) -> Result<Rates, Failure> {
    let tasks = of.names.len();
    let lease = |task: usize, pairs| lease_pairs(of.client.clone(), of.names[task].clone(), pairs);
    let bare = |task: usize, pairs| bare_pairs(of.clients[task].clone(), of.names[task].clone(), pairs);
    // Connections are made, and what fits into a slice is known.
    timed(tasks, 2, lease).await?;
    timed(tasks, 2, bare).await?;
    let (our, their) = (timed(tasks, 4, lease).await?, timed(tasks, 4, bare).await?);
    let slice = if tasks == 1 { effort.slice } else { effort.slice * 4 };
    // Both together take two slices.
    let pairs = (2.0 * slice.as_secs_f64() / (1.0 / our + 1.0 / their) / tasks as f64) as usize;
    let pairs = pairs.max(if tasks == 1 { 2 } else { 1 });
    // A slow disk or a busy machine gets fewer rounds.
    let until = Instant::now() + slice * effort.rounds as u32 * 4;
    let mut rates = Rates::default();
    for round in 0..=effort.rounds {
        if round > ROUNDS_MIN && Instant::now() > until {
            break;
        }
        // Each goes first in turn, so that a drift of the machine hits both.
        let (our, their) = if round % 2 == 0 {
            let their = timed(tasks, pairs, bare).await?;
            (timed(tasks, pairs, lease).await?, their)
        } else {
            let our = timed(tasks, pairs, lease).await?;
            (our, timed(tasks, pairs, bare).await?)
        };
        // The first round warms both.
        if round > 0 {
            rates.add(our, their);
        }
    }
    Ok(rates)
}

/// Requests and writes of an acquire, of tries that are refused, and of a release.
async fn measure_operations<S: Store>(report: &mut Report, store: &S) -> Result<(), Failure> {
    let (names, settings) = (names("operations", S::NAMES)?, Settings::new());
    // What is made once for a name, a connection or all of them is there afterwards.
    release_all(acquire_all(store.client(), &names, &settings, 1).await?).await?;
    let count = || Ok::<_, Failure>((store.requests(), store.writes()?));
    let mut spent = [(0, 0); 4];
    let mut add = |op: usize, from: (u64, u64), to: (u64, u64)| {
        spent[op] = (spent[op].0 + to.0 - from.0, spent[op].1 + to.1 - from.1);
    };
    let before = count()?;
    let leases = acquire_all(store.client(), &names, &settings, 1).await?;
    add(0, before, count()?);
    // A few at a time: that others were met is remembered for two seconds.
    for some in names.chunks(20) {
        for refusal in [1, 2] {
            let before = count()?;
            for name in some {
                if let TryAcquire::Granted(_) = store.client().try_acquire(name, &settings).await? {
                    return Err(format!("{name} was granted twice").into());
                }
            }
            add(refusal, before, count()?);
        }
    }
    let before = count()?;
    release_all(leases).await?;
    add(3, before, count()?);

    let [of_acquire, of_release, of_refusal] = S::WRITES_MAX.map(Target::AtMost);
    let whats = [
        ("an acquire", of_acquire),
        ("a try, first refused", Target::None),
        ("a try, refused again", of_refusal),
        ("a release", of_release),
    ];
    for ((requests, writes), (what, most)) in spent.into_iter().zip(whats) {
        // What is done in the background may fall into the middle: less than one in twenty.
        let each = |count: u64| (count as f64 / S::NAMES as f64 * 10.0).round() / 10.0;
        report.note(format!("{}, {what}: requests", S::NAME), each(requests), EACH);
        report.check(format!("{}, {what}: {}", S::NAME, S::WRITES), each(writes), EACH, most);
    }
    Ok(())
}

/// Many leases: how many requests renew them, and what they take here.
async fn measure_held<S: Store>(report: &mut Report, store: &S, periods: u32) -> Result<(), Failure> {
    let Some((keeper, most)) = S::KEPT_BY else { return Ok(()) };
    let settings = Settings::new().ttl(HELD_TTL);
    let first = acquire_all(store.client(), &names("first", 1)?, &settings, 1).await?;
    let here = alloc::counts().live_bytes;
    let leases = acquire_all(store.client(), &names("held", HELD)?, &settings, MANY).await?;
    let what = |what: &str| format!("{}, held 10,000: {what}", S::NAME);
    if alloc::is_counting() {
        let bytes = (alloc::counts().live_bytes - here) as f64 / HELD as f64;
        report.note(what("memory of a lease"), bytes, "bytes");
    }
    // The first renewals bring together what was granted one after another.
    tokio::time::sleep(HELD_TTL / 3).await;
    let now =
        || Ok::<_, Failure>((store.requests(), store.writes()?, store.watchdog().stats().renewals_sent));
    let (requests, writes, renewals) = now()?;
    tokio::time::sleep(HELD_TTL / 3 * periods).await;
    let (requests_then, writes_then, renewals_then) = now()?;
    let times = (renewals_then - renewals) as f64 / HELD as f64;
    if times < f64::from(periods) / 2.0 {
        return Err(format!("{}: the leases were renewed {times} times in {periods} periods", S::NAME).into());
    }
    let each = |from: u64, to: u64| (to - from) as f64 / times / store.keepers() as f64;
    if store.keepers() > 1 {
        report.note(what(&format!("{keeper}s")), store.keepers() as f64, "");
    }
    let requests = each(requests, requests_then);
    report.check(what(&format!("requests of a {keeper} and period")), requests, "", Target::AtMost(most));
    report.note(what(&format!("{} of a {keeper} and period", S::WRITES)), each(writes, writes_then), "");
    let lost = leases.iter().filter(|lease| lease.check().is_err()).count();
    report.check(what("leases lost"), lost as f64, "", Target::AtMost(0.0));
    drop((first, leases));
    store.client().shutdown(Duration::from_secs(60)).await;
    Ok(())
}

async fn acquire_all(
    client: &LeaseClient,
    names: &[LeaseName],
    settings: &Settings,
    at_once: usize,
) -> Result<Vec<Lease>, Failure> {
    let acquiring = stream::iter(names).map(|name| async move {
        match client.try_acquire(name, settings).await? {
            TryAcquire::Granted(lease) => Ok(lease),
            TryAcquire::Held(_) => Err(held_by_somebody(name)),
        }
    });
    acquiring.buffer_unordered(at_once).try_collect().await
}

async fn release_all(leases: Vec<Lease>) -> Result<(), Failure> {
    for lease in leases {
        lease.release().await?;
    }
    Ok(())
}

/// Hand-overs between two tasks, between two processes, and among [`WAITERS`].
fn measure_handovers<S: Store>(report: &mut Report, store: &S, rounds: usize) -> Result<(), Failure> {
    let url = store.url();
    for (kind, latencies) in [
        ("tasks", handover::between_tasks(&url, rounds)?),
        ("processes", handover::between_processes(&url, rounds)?),
    ] {
        for percent in [50, 99] {
            let what = format!("{}, hand-over between two {kind}: p{percent}", S::NAME);
            report.note(what, percentile(&latencies, percent), "µs");
        }
    }
    let before = store.writes()?;
    let among = among::processes(&url, WAITERS, (rounds / 5 / WAITERS).max(2))?;
    let grants = among.waited_ms.len() as f64;
    let what = |what: &str| format!("{}, hand-over among {WAITERS} processes: {what}", S::NAME);
    let most = S::REFUSED_MAX.map_or(Target::None, Target::AtMost);
    report.check(what("refused tries of a grant"), among.refused as f64 / grants, "", most);
    report.note(what(&format!("{} of a grant", S::WRITES)), (store.writes()? - before) as f64 / grants, "");
    report.note(what("grants of 1 ms"), grants / among.took.as_secs_f64(), "1/s");
    for percent in [50, 99] {
        report.note(what(&format!("wait p{percent}")), percentile(&among.waited_ms, percent), "ms");
    }
    Ok(())
}
