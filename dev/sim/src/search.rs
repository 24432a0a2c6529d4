//! The scenarios, and a search over many of their seeds.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use crate::counts::Counts;
use crate::plan::Kind;
use crate::{crowd, judge, records, recovery, replicas, run, standby, waiting};

/// What the simulated processes do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// They hold exclusive leases for long, on a store without a queue.
    Leases,
    /// They wait for every kind of lock, on a store with a queue.
    Waiting,
    /// As `Leases`, through the record layer on a store that only has compare-and-swap.
    Records,
    /// As `Waiting`, on the store of `Records`.
    WaitingRecords,
    /// As `Records`, with unproven reads, failovers, and calls that share a request.
    Replicated,
    /// As `Waiting`, on the store of `Replicated`.
    WaitingReplicated,
    /// Standbys wait on the store of `Records`, which misdates or loses their leader's record.
    Standby,
    /// A periodic job ends during an outage, with default timeouts, while others wait for it.
    Failover,
    /// Dozens of distant readers hold one name on the store of `Records`.
    Crowd,
    /// The server restarts or fails over without its last writes.
    Recovery,
}

impl Scenario {
    /// All scenarios.
    pub const ALL: [Scenario; 10] = [
        Scenario::Leases,
        Scenario::Waiting,
        Scenario::Records,
        Scenario::WaitingRecords,
        Scenario::Replicated,
        Scenario::WaitingReplicated,
        Scenario::Standby,
        Scenario::Failover,
        Scenario::Crowd,
        Scenario::Recovery,
    ];

    /// Its name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Scenario::Leases => "leases",
            Scenario::Waiting => "waiting",
            Scenario::Records => "records",
            Scenario::WaitingRecords => "waiting-records",
            Scenario::Replicated => "replicated",
            Scenario::WaitingReplicated => "waiting-replicated",
            Scenario::Standby => "standby",
            Scenario::Failover => "failover",
            Scenario::Crowd => "crowd",
            Scenario::Recovery => "recovery",
        }
    }

    /// Runs one seed.
    ///
    /// # Panics
    /// When a task panics, or the simulation itself is at fault.
    pub fn simulate(self, seed: u64) -> Outcome {
        match self {
            Scenario::Leases => run::simulate(seed, None, false),
            Scenario::Records => run::simulate(seed, Some(Kind::Records), false),
            Scenario::Replicated => run::simulate(seed, Some(Kind::Records), true),
            Scenario::Waiting => waiting::simulate_behind(seed, None, |backend| backend),
            Scenario::WaitingRecords => waiting::simulate_on_records(seed, None),
            Scenario::WaitingReplicated => waiting::simulate_on_replicas(seed, None),
            Scenario::Standby => standby::simulate(seed),
            Scenario::Failover => waiting::failover::simulate(seed),
            Scenario::Crowd => crowd::simulate(seed),
            Scenario::Recovery => recovery::simulate_recovery(seed, true),
        }
    }

    /// The required kinds of event that a search did not meet.
    pub fn missing(self, counts: &Counts) -> Vec<&'static str> {
        let required: &[&[&str]] = match self {
            Scenario::Leases => &[judge::DANGERS],
            Scenario::Waiting => &[waiting::REQUIRED, waiting::REQUIRED_OF_MEMORY],
            Scenario::Records => &[records::REQUIRED],
            Scenario::WaitingRecords => &[waiting::REQUIRED, waiting::REQUIRED_OF_RECORDS],
            Scenario::Replicated => &[records::REQUIRED, replicas::REQUIRED],
            Scenario::WaitingReplicated => &[waiting::REQUIRED_OF_RECORDS, replicas::REQUIRED],
            Scenario::Standby => &[standby::REQUIRED],
            Scenario::Failover => &[waiting::failover::REQUIRED],
            Scenario::Crowd => &[crowd::REQUIRED],
            Scenario::Recovery => &[recovery::REQUIRED],
        };
        required.concat().into_iter().filter(|event| counts.of(event) == 0).collect()
    }
}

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

/// Runs `seeds` on so many threads, until one breaks a property or all are done; tells each outcome.
pub fn search(
    scenario: Scenario,
    seeds: std::ops::Range<u64>,
    threads: usize,
    tell: impl Fn(&Outcome) -> bool + Sync,
) -> Counts {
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
                    let outcome = scenario.simulate(seed);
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
