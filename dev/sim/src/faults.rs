//! The faults of a run that are no messages: cuts, pauses, crashes, a store that stands still, clocks that step.

use crate::plan::{Plan, SECOND};

/// What goes wrong next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The link of a process is cut.
    Cut,
    /// A process does not run for a while.
    Pause,
    /// A process ends without a word, and is started again.
    Crash,
    /// The store takes messages and answers later.
    FreezeStore,
    /// The store is down; it comes back with its data.
    RestartStore,
    /// Somebody's wall clock steps.
    StepWall,
}

/// When each kind of fault happens next.
#[derive(Debug)]
pub(crate) struct Schedule {
    rng: fastrand::Rng,
    next: Vec<(u64, Fault, u64)>,
    ttl: u64,
}

impl Schedule {
    pub(crate) fn new(plan: &Plan, mut rng: fastrand::Rng) -> Self {
        let kinds = [
            (Fault::Cut, plan.cuts),
            (Fault::Pause, plan.pauses),
            (Fault::Crash, plan.crashes),
            (Fault::FreezeStore, plan.store_freezes),
            (Fault::RestartStore, plan.store_restarts),
            (Fault::StepWall, plan.wall_steps),
        ];
        let next = kinds
            .into_iter()
            .filter_map(|(fault, mean)| mean.map(|mean| (rng.u64(..mean * 2), fault, mean)))
            .collect();
        Schedule { rng, next, ttl: plan.ttl }
    }

    /// When the next fault happens.
    pub(crate) fn next(&self) -> u64 {
        self.next.iter().map(|(at, _, _)| *at).min().unwrap_or(u64::MAX)
    }

    /// A fault that is due, and how long it lasts: half of them for less than a ttl, so that a lease may live
    /// through them.
    pub(crate) fn due(&mut self, now: u64) -> Option<(Fault, u64)> {
        let (at, fault, mean) = self.next.iter_mut().find(|(at, _, _)| *at <= now)?;
        *at = now + self.rng.u64(*mean / 4..*mean * 2);
        let longest = if self.rng.bool() { self.ttl * 2 / 3 } else { self.ttl * 3 };
        Some((*fault, self.rng.u64(self.ttl / 10..longest.max(SECOND))))
    }
}
