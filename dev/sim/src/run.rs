//! One run, and a search over many.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use leasehold_conformance::history::{History, Recorder, excerpt};
use leasehold_core::{LeaseName, Settings, Wait, Wakeups, Watchdog};

use crate::clock::{MachineClock, TrueTime};
use crate::counts::Counts;
use crate::faults::{Fault, Schedule};
use crate::judge;
use crate::net::Net;
use crate::plan::{Kind, SECOND, Scenario};
use crate::process::{Process, World};
use crate::store::Store;
use crate::work::{Contender, Journal};

/// What a run came to.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// Brings the run back.
    pub seed: u64,
    /// What does not hold, in words, with the part of the history that shows it.
    pub violation: Option<String>,
    /// What happened.
    pub counts: Counts,
    /// A number that differs when anything in the history does, owners' random ids apart.
    pub digest: u64,
}

/// One machine with its process; the process may be down.
struct Machine {
    clock: Arc<MachineClock>,
    process: Option<Process>,
    /// Until when it does not run, or is not started again.
    rests: u64,
    starts: u32,
    /// When the clock thread is scheduled, if it is late.
    clock_late: Option<u64>,
}

struct Run {
    plan: Scenario,
    time: TrueTime,
    rng: fastrand::Rng,
    world: World,
    record: Journal,
    machines: Vec<Machine>,
    store_clock: Arc<MachineClock>,
}

/// Runs one seed.
///
/// # Panics
/// When the simulation itself is at fault.
pub fn simulate(seed: u64) -> Outcome {
    // The product's own jitter draws from the thread's generator.
    fastrand::seed(seed);
    drop(Counts::take());
    let mut run = Run::new(seed);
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

/// Runs `seeds` on so many threads, until one breaks a property or all are done; tells each outcome.
pub fn search(seeds: std::ops::Range<u64>, threads: usize, tell: impl Fn(&Outcome) -> bool + Sync) -> Counts {
    let next = AtomicU64::new(seeds.start);
    let stop = AtomicBool::new(false);
    let all = Mutex::new(Counts::default());
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    let outcome = simulate(seed);
                    all.lock().unwrap_or_else(PoisonError::into_inner).join(&outcome.counts);
                    if !tell(&outcome) {
                        stop.store(true, Ordering::Relaxed);
                    }
                }
            });
        }
    });
    all.into_inner().unwrap_or_else(PoisonError::into_inner)
}

/// FNV-1a over every event.
fn digest(history: &History) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    let events = history
        .operations
        .iter()
        .flat_map(|operation| std::iter::once(&operation.invoke).chain(operation.end.as_ref()));
    for event in events.chain(&history.moments) {
        for byte in event.to_line().bytes() {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }
    hash
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let plan = Scenario::draw(&mut rng);
        let time = TrueTime::default();
        let clock = |rng: &mut fastrand::Rng| {
            let ppm = rng.i64(-plan.drift_ppm..=plan.drift_ppm);
            if ppm != 0 {
                Counts::add("clock drifts");
            }
            MachineClock::new(&time, rng.u64(SECOND..SECOND * 100_000), ppm)
        };
        let store_clock = clock(&mut rng);
        let machines = (0..plan.processes)
            .map(|_| Machine { clock: clock(&mut rng), process: None, rests: 0, starts: 0, clock_late: None })
            .collect();
        let ttl = Duration::from_nanos(plan.ttl);
        let world = World {
            net: Net::new(time.clone(), rng.fork(), plan.weather, plan.processes),
            store: Store::new(Arc::clone(&store_clock)),
            ears: Arc::new((0..plan.processes).map(|_| Wakeups::new()).collect()),
            kind: plan.store,
            ttl,
            timeout: ttl / rng.u32(2..6),
        };
        // Only its clock is asked for.
        let runtime =
            tokio::runtime::Builder::new_current_thread().build().expect("nothing is asked of the system");
        let (observer, _) = Watchdog::driven(MachineClock::exact(&time), runtime.handle().clone());
        let names = (0..plan.names).map(|n| LeaseName::new(format!("n{n}")).expect("a legal name")).collect();
        let record = Journal {
            recorder: Recorder::new(),
            observer: observer.context(),
            names,
            stop: Arc::default(),
            calm: plan.is_calm(),
            broken: Arc::default(),
        };
        Run { plan, time, rng, world, record, machines, store_clock }
    }

    /// Contention under faults, then a calm in which every name becomes free.
    fn go(&mut self) -> Result<(), String> {
        let mut faults = Schedule::new(&self.plan, self.rng.fork());
        for number in 0..self.machines.len() {
            self.start(number);
        }
        self.run_until(self.plan.length, Some(&mut faults), |_| false);
        self.record.stop.store(true, Ordering::Relaxed);
        self.world.net.calm_down();
        // Whoever waits has its time, and then the last one holds for as long as it works.
        let calm = self.plan.length + self.plan.ttl * 30 + SECOND * 60;
        let done =
            |run: &mut Run| run.machines.iter_mut().all(|m| m.process.as_mut().is_some_and(Process::is_done));
        if !self.run_until(calm, None, done) {
            return Err(format!("somebody is still at it after the calm\n{:?}", self.plan));
        }
        let broken = self.record.broken.lock().unwrap_or_else(PoisonError::into_inner).take();
        match broken.or_else(|| self.world.store.lock().broken.take()) {
            Some(broken) => Err(format!("{broken}\n{:?}", self.plan)),
            None => Ok(()),
        }?;
        // The last fault may outlast everybody's work: until then nobody is granted anything.
        let store_runs = self.world.net.store_runs_from().max(self.time.get());
        self.run_until(store_runs, None, |_| false);
        self.everything_is_free()
    }

    fn everything_is_free(&mut self) -> Result<(), String> {
        let granted = Arc::new(AtomicU64::new(0));
        for name in self.record.names.clone() {
            let (client, ttl) = (self.machines[0].client(), self.world.ttl);
            let granted = Arc::clone(&granted);
            let ask = async move {
                let settings = Settings::new().ttl(ttl);
                if let Ok(lease) = client.acquire(&name, &settings, Wait::AtMost(ttl * 3)).await {
                    granted.fetch_add(1, Ordering::Relaxed);
                    drop(lease);
                }
            };
            self.machines[0].process.as_mut().expect("it runs").spawn(ask);
        }
        let end = self.time.get() + self.plan.ttl * 10;
        self.run_until(end, None, |run| run.machines[0].process.as_mut().is_some_and(Process::is_done));
        let granted = granted.load(Ordering::Relaxed) as usize;
        if granted == self.record.names.len() {
            return Ok(());
        }
        Err(format!("{granted} of {} names are free in the end\n{:?}", self.record.names.len(), self.plan))
    }

    fn start(&mut self, number: usize) {
        let machine = &mut self.machines[number];
        machine.starts += 1;
        if machine.starts > 1 {
            Counts::add("process restarted");
        }
        let mut process = Process::start(&self.world, number, Arc::clone(&machine.clock));
        let line = format!("p{number}.{}", machine.starts);
        for task in 0..self.plan.tasks {
            process.spawn(Contender::of(&process, &self.record, self.world.ttl, &line, task).contend());
        }
        machine.process = Some(process);
    }

    /// Lets time pass until `end`, or until `done`; whether it was done.
    fn run_until(
        &mut self,
        end: u64,
        mut faults: Option<&mut Schedule>,
        mut done: impl FnMut(&mut Run) -> bool,
    ) -> bool {
        /// Turns without any time passing: more than any run here needs.
        const TURNS_MAX: u32 = 1_000_000;
        let mut turns = 0;
        loop {
            let now = self.time.get();
            self.world.net.happen();
            while let Some((fault, length)) = faults.as_mut().and_then(|faults| faults.due(now)) {
                self.strike(fault, length);
            }
            // Who runs first is chance.
            let first = self.rng.usize(..self.machines.len());
            for offset in 0..self.machines.len() {
                self.turn((first + offset) % self.machines.len(), now);
            }
            if done(self) {
                return true;
            }
            let next = faults.as_ref().map_or(u64::MAX, |faults| faults.next());
            let next = self.machines.iter().map(|machine| machine.next_wake(now)).fold(next, u64::min);
            let next = next.min(self.world.net.next());
            if next.max(now) >= end {
                self.time.set(end);
                return false;
            }
            turns = if next > now { 0 } else { turns + 1 };
            assert!(turns < TURNS_MAX, "time stands still at {now}");
            self.time.set(next.max(now));
        }
    }

    /// Gives a machine what is due to it.
    fn turn(&mut self, number: usize, now: u64) {
        let machine = &mut self.machines[number];
        if machine.rests > now {
            return;
        }
        let Some(process) = &mut machine.process else { return self.start(number) };
        let due = process.next_wake() <= now;
        if due && machine.clock_late.is_none() && self.plan.lag > 0 && self.rng.u32(..20) == 0 {
            Counts::add("clock thread late");
            machine.clock_late = Some(now + self.rng.u64(..self.plan.lag));
        }
        let late = machine.clock_late.is_some_and(|at| at > now);
        if !late {
            machine.clock_late = None;
        }
        process.run(late);
    }

    fn strike(&mut self, fault: Fault, length: u64) {
        let now = self.time.get();
        let number = self.rng.usize(..self.machines.len());
        let machine = &mut self.machines[number];
        if machine.rests > now && matches!(fault, Fault::Pause | Fault::Crash) {
            return;
        }
        let holds = machine.process.as_ref().is_some_and(Process::holds);
        match fault {
            Fault::Cut => self.world.net.cut(number, length),
            Fault::Pause => {
                if holds {
                    Counts::add("paused while holding");
                }
                if length > self.plan.ttl {
                    Counts::add("paused beyond a ttl");
                }
                // Half of the pauses are the machine's, and not the process's alone.
                if length % 2 == 1 {
                    Counts::add("machine suspended");
                    machine.clock.suspend(length);
                }
                machine.rests = now + length;
            }
            Fault::Crash => {
                if holds {
                    Counts::add("crashed while holding");
                }
                machine.process = None;
                machine.rests = now + length;
            }
            Fault::FreezeStore => self.world.net.stop_store(length, false),
            Fault::RestartStore => self.world.net.stop_store(length, true),
            Fault::StepWall => {
                Counts::add("wall clock stepped");
                let by = self.rng.i64(-3_600_000_000..3_600_000_000);
                // Tokens of a value store must rise through this too.
                if self.plan.store == Kind::Value { &self.store_clock } else { &machine.clock }.step_wall(by);
            }
        }
    }
}

impl Machine {
    fn client(&self) -> leasehold_core::LeaseClient {
        self.process.as_ref().expect("it runs").client.clone()
    }

    /// When it has something to do next.
    fn next_wake(&self, now: u64) -> u64 {
        match &self.process {
            _ if self.rests > now => self.rests,
            None => now,
            Some(process) => self.clock_late.unwrap_or_else(|| process.next_wake()),
        }
    }
}
