//! The machines of a run, and the loop that moves time and applies faults. Both scenarios use it.

use std::sync::Arc;

use crate::clock::{MachineClock, TrueTime};
use crate::counts::Counts;
use crate::faults::{Fault, Schedule};
use crate::net::Net;
use crate::plan::{Kind, Plan, SECOND};
use crate::process::Process;

/// Starts a process, given the number of its machine, how often it was started, and its clock.
type Start = Box<dyn FnMut(usize, u32, Arc<MachineClock>) -> Process>;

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

pub(crate) struct Cluster {
    pub(crate) plan: Plan,
    pub(crate) time: TrueTime,
    pub(crate) rng: fastrand::Rng,
    pub(crate) net: Net,
    pub(crate) store_clock: Arc<MachineClock>,
    machines: Vec<Machine>,
    start: Option<Start>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.machines.clear();
        self.net.clear();
    }
}

impl Cluster {
    pub(crate) fn new(plan: Plan, mut rng: fastrand::Rng) -> Self {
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
        let net = Net::new(time.clone(), rng.fork(), plan.weather, plan.processes);
        Cluster { plan, time, rng, net, store_clock, machines, start: None }
    }

    /// Starts every process, and lets faults happen for the length of the plan. `start` also restarts processes.
    pub(crate) fn run_with_faults(
        &mut self,
        start: impl FnMut(usize, u32, Arc<MachineClock>) -> Process + 'static,
    ) {
        let mut faults = Schedule::new(&self.plan, self.rng.fork());
        self.start = Some(Box::new(start));
        for number in 0..self.machines.len() {
            self.start(number);
        }
        self.run_until(self.plan.length, Some(&mut faults), |_| false);
        self.net.calm_down();
    }

    /// When the last pause, crash and outage end.
    pub(crate) fn faults_end(&self) -> u64 {
        self.machines.iter().map(|machine| machine.rests).fold(self.net.store_runs_from(), u64::max)
    }

    /// Whether every process runs, and has finished its tasks.
    pub(crate) fn is_done(&mut self) -> bool {
        self.machines.iter_mut().all(|machine| machine.process.as_mut().is_some_and(Process::is_done))
    }

    pub(crate) fn process(&mut self, number: usize) -> &mut Process {
        self.machines[number].process.as_mut().expect("it runs")
    }

    fn start(&mut self, number: usize) {
        let machine = &mut self.machines[number];
        machine.starts += 1;
        if machine.starts > 1 {
            Counts::add("process restarted");
        }
        let start = self.start.as_mut().expect("set before the first start");
        machine.process = Some(start(number, machine.starts, Arc::clone(&machine.clock)));
    }

    /// Lets time pass until `end`, or until `done`; whether it was done.
    pub(crate) fn run_until(
        &mut self,
        end: u64,
        mut faults: Option<&mut Schedule>,
        mut done: impl FnMut(&mut Self) -> bool,
    ) -> bool {
        /// Turns without any time passing: more than any run here needs.
        const TURNS_MAX: u32 = 1_000_000;
        let mut turns = 0;
        loop {
            let now = self.time.get();
            self.net.happen();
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
            let next = next.min(self.net.next());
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
        // Most events concern one process, and entering a runtime costs more than the event.
        if self.net.take_mail(number) || due || process.has_new_task {
            process.run(late);
        }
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
            Fault::Cut => self.net.cut(number, length),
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
            Fault::FreezeStore => self.net.stop_store(length, false),
            Fault::RestartStore => self.net.stop_store(length, true),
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
    /// When it has something to do next.
    fn next_wake(&self, now: u64) -> u64 {
        match &self.process {
            _ if self.rests > now => self.rests,
            None => now,
            Some(process) => self.clock_late.unwrap_or_else(|| process.next_wake()),
        }
    }
}
