//! What the tasks of a run do and what goes wrong, drawn from its seed.

use std::time::Duration;

use fastrand::Rng;

use super::history::Kind;
use crate::plan::{self, DRIFT_PPM_MAX, MS, Plan, SECOND, Weather};

/// Which processes of a run use the store's own permits. The others use the adapter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Modes {
    /// All of them.
    Native,
    /// None.
    Emulated,
    /// At least one of each kind.
    Mixed,
}

impl Modes {
    pub(super) fn word(self) -> &'static str {
        match self {
            Modes::Native => "native",
            Modes::Emulated => "emulated",
            Modes::Mixed => "mixed",
        }
    }
}

#[derive(Debug)]
pub(super) struct Workload {
    pub(super) modes: Modes,
    pub(super) hosts: Vec<Host>,
    /// The names of readers, writers and `lock_all`.
    pub(super) names: &'static [&'static str],
    /// The TTL of most requests, and that of the others.
    pub(super) ttls: [u64; 2],
    /// The limit of most requests for a permit, and that of the others.
    pub(super) limits: [u32; 2],
    /// The longest usual work and pause. Races need one near the round trip, renewals one near the TTL.
    pub(super) pace: u64,
    /// Of a hundred requests, how many are cancelled.
    pub(super) cancels: u32,
    pub(super) timeout: Duration,
    /// Whether the store can inspect and watch several names at once.
    pub(super) observes: bool,
    /// Whether the store looks for the other kind of a name when it grants one.
    pub(super) checks_rivals: bool,
    /// Whether locks and elections use the semaphore's name.
    pub(super) has_rivals: bool,
    /// Only with one does the store offer admin operations.
    pub(super) collector: Option<Collector>,
}

/// The process that collects garbage beside its tasks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Collector {
    pub(super) process: usize,
    /// Of its pauses.
    pub(super) seed: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Host {
    pub(super) is_native: bool,
    pub(super) tasks: usize,
    /// Requests of each task in each phase.
    pub(super) rounds: u32,
    /// Each request draws one of these.
    pub(super) kinds: &'static [Kind],
    /// Of a hundred requests, how many are tries.
    pub(super) tries: u32,
    /// The longest pause between two requests.
    pub(super) pause: u64,
    /// The longest work of a short request, of a usual one, and of a rare one.
    pub(super) work: [u64; 3],
    /// Of its link, in each direction.
    pub(super) latency: u64,
    pub(super) wall_error_us: i64,
}

impl Workload {
    /// Gives about a quarter of the runs with a semaphore a collector. Draws nothing from the run's own generator.
    pub(super) fn draw_collector(&mut self, seed: u64) {
        // These remainders spare the seeds that tests name for their histories.
        if (15..22).contains(&(seed % 29)) && self.hosts.iter().any(|host| host.kinds.contains(&Kind::Permit))
        {
            let mut rng = Rng::with_seed(!seed);
            self.collector = Some(Collector { process: rng.usize(..self.hosts.len()), seed: rng.u64(..) });
        }
    }

    /// Lets locks take the semaphore's name in a fifth of the runs that have one. Draws nothing from the run's own generator.
    pub(super) fn draw_rivals(&mut self, seed: u64) {
        use Kind::{All, Election, Permit, Reader, SetLimit, Writer};
        let kinds = self.hosts[0].kinds;
        if !RIVAL_SEEDS.iter().any(|(divisor, rest)| seed % divisor == *rest) || !kinds.contains(&Permit) {
            return;
        }
        let mut rng = Rng::with_seed(seed.rotate_left(32));
        let kinds: &[Kind] = match (kinds.contains(&SetLimit), self.modes) {
            (true, _) => &[Permit, Permit, Permit, Writer, Writer, SetLimit],
            (_, Modes::Mixed) => &[Permit, Permit, Writer],
            _ if kinds.contains(&All) => &[Permit, Permit, Writer, Reader, All, Election],
            _ => pick(&mut rng, &[&[Permit, Writer][..], &[Permit, Permit, Reader, Reader, Writer]]),
        };
        self.hosts.iter_mut().for_each(|host| host.kinds = kinds);
        self.names = if kinds.contains(&All) { &["a", "pool", "z"] } else { &["pool"] };
        (self.has_rivals, self.checks_rivals) = (true, rng.bool());
    }

    /// For a store that grants no permits.
    pub(super) fn emulate_all(&mut self) {
        self.modes = Modes::Emulated;
        self.hosts.iter_mut().for_each(|host| host.is_native = false);
    }
}

/// Divisors and remainders of the seeds whose locks may take the semaphore's name. They spare those that tests name.
const RIVAL_SEEDS: [(u64, u64); 5] = [(19, 16), (23, 10), (23, 20), (31, 6), (31, 10)];

/// For how long an operator keeps a limit before a reset: long enough to show a waiter that blocks others.
pub(super) const OVERRIDE_MAX: u64 = 10 * SECOND;

/// About thirty times the delay of a fast link.
const SLOW_LINK: u64 = 15 * MS;

/// Most runs have one kind of lock, so that their few requests meet. Readers have the most races.
const MIXES: &[&[Kind]] = {
    use Kind::{All, Election, Periodic, Permit, Reader, SetLimit, Writer};
    &[
        &[Writer],
        &[Reader],
        &[Reader, Writer],
        &[Reader, Reader, Reader, Writer],
        &[Reader, Reader, Reader, Writer],
        &[Permit],
        &[Permit],
        &[Permit, Permit, Permit, Permit, SetLimit],
        &[All, All, Writer],
        &[Election],
        &[Periodic],
        &[Writer, Reader, Reader, Permit, All, Election, Periodic],
    ]
};

pub(super) fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}

/// `modes` overrides the drawn ones.
pub(super) fn draw(rng: &mut Rng, modes: Option<Modes>) -> (Plan, Workload) {
    let ttl = pick(rng, &[4, 6, 8]) * SECOND;
    let (kinds, limit) = (pick(rng, MIXES), rng.u32(1..=3));
    let pace = pick(rng, &[10 * MS, 40 * MS, 150 * MS, ttl / 4, ttl]);
    let slow_link = pick(rng, &[0, 3 * MS, SLOW_LINK, SLOW_LINK]);
    let (rounds, tries) = (rng.u32(2..=3), pick(rng, &[0, 20, 50]));
    let hosts = (0..rng.usize(3..=5)).map(|_| Host {
        is_native: false,
        tasks: pick(rng, &[1, 1, 1, 1, 2, 3]),
        rounds,
        kinds,
        tries,
        pause: pace,
        work: [pace / 8, pace, ttl],
        latency: pick(rng, &[0, 0, slow_link]),
        wall_error_us: rng.i64(-2_000_000..2_000_000),
    });
    let mut workload = Workload {
        modes: Modes::Emulated,
        hosts: hosts.collect(),
        names: if kinds.contains(&Kind::All) { &["a", "b", "c"] } else { &["a"] },
        ttls: [ttl, pick(rng, &[ttl, ttl, ttl * 2])],
        limits: [limit, pick(rng, &[limit, limit, limit + 1])],
        pace,
        cancels: pick(rng, &[0, 10, 30]),
        // A caller for emulated permits makes many calls within one operation timeout.
        timeout: Duration::from_secs(rng.u64(3..=4)),
        observes: rng.u32(..3) > 0,
        checks_rivals: true,
        has_rivals: false,
        collector: None,
    };
    if kinds.contains(&Kind::SetLimit) {
        // Room for a lower limit that is not a pause.
        workload.limits = [limit + 1; 2];
    }
    if rng.u32(..25) == 0 {
        workload = slow_reader(workload);
    }
    // From a copy, so that a seed has the same faults in all modes.
    draw_modes(&mut rng.clone().fork(), &mut workload, modes);
    (faults(rng, &workload), workload)
}

fn draw_modes(rng: &mut Rng, workload: &mut Workload, modes: Option<Modes>) {
    let has_only_permits =
        |host: &Host| host.kinds.iter().all(|it| matches!(it, Kind::Permit | Kind::SetLimit));
    let third = if workload.hosts.iter().all(has_only_permits) { Modes::Mixed } else { Modes::Native };
    workload.modes = modes.unwrap_or(pick(rng, &[Modes::Native, Modes::Emulated, third]));
    let (count, first) = (workload.hosts.len(), rng.usize(..workload.hosts.len()));
    let native = match workload.modes {
        Modes::Native => count,
        Modes::Emulated => 0,
        Modes::Mixed => rng.usize(1..count),
    };
    (first..first + native).for_each(|number| workload.hosts[number % count].is_native = true);
}

/// A distant reader waits for a writer, while a nearby reader that only tries comes and goes between two of its calls.
/// Hosts that all draw alike rarely get there: the fast ones have finished before the slow one has waited.
fn slow_reader(workload: Workload) -> Workload {
    let reader = Host {
        is_native: false,
        tasks: 1,
        rounds: 1,
        kinds: &[Kind::Reader],
        tries: 0,
        pause: 3 * MS,
        work: [MS; 3],
        latency: 0,
        wall_error_us: 0,
    };
    let hosts = vec![
        Host { kinds: &[Kind::Writer], work: [500 * MS; 3], ..reader },
        Host { rounds: 2, latency: SLOW_LINK, ..reader },
        Host { rounds: 120, tries: 100, ..reader },
    ];
    Workload { hosts, names: &["a"], pace: 60 * MS, cancels: 0, ..workload }
}

/// Each kind of fault is in a third of the runs that have faults. One run in five has none.
fn faults(rng: &mut Rng, workload: &Workload) -> Plan {
    let (ttl, has_faults) = (workload.ttls[0], rng.u32(..5) > 0);
    // About as long as the tasks need, so that faults meet waiters.
    let length = (workload.pace + 30 * MS) * rng.u64(3..12);
    let is_on = |rng: &mut Rng| has_faults && rng.u32(..3) == 0;
    let chance = |rng: &mut Rng| if is_on(rng) { rng.u32(1..=80) } else { 0 };
    let mean = |rng: &mut Rng| is_on(rng).then(|| rng.u64(length / 4..length));
    Plan {
        store: plan::Kind::Value,
        processes: workload.hosts.len(),
        tasks: workload.hosts.iter().map(|host| host.tasks).max().unwrap_or(0),
        names: workload.names.len(),
        ttl,
        weather: Weather {
            refused: chance(rng),
            request_lost: chance(rng),
            reply_lost: chance(rng),
            reply_broken: chance(rng),
            slow: chance(rng),
            slow_max: pick(rng, &[50 * MS, ttl / 4, ttl * 2]),
        },
        cuts: mean(rng),
        pauses: mean(rng),
        crashes: mean(rng),
        store_freezes: mean(rng),
        store_restarts: mean(rng),
        wall_steps: mean(rng),
        lag: pick(rng, &[0, 2 * MS]),
        drift_ppm: pick(rng, &[0, DRIFT_PPM_MAX]),
        length,
    }
}
