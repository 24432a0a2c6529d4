//! The incident campaign: a mixed workload with default timeouts meets a store that fails and returns with its data.
//!
//! | | 10 s, default TTL | 40 s, `--ttl 2m` | 40 s, default TTL |
//! |---|---|---|---|
//! | Holders | stay | stay | stop before they expire |
//! | Waiters and standbys | stay | stay | stay |
//! | Work that finished under a valid lease | is recorded once | the same | the same, unless a successor has begun |
//! | Such a job's exit code | its own | its own | its own once recorded |
//! | A name whose job ended meanwhile | is in use within 5 s of the store's return | the same | the same |
//!
//! Each column is a [workload](workload::WORKLOAD) with a [log] of its own, which is all that the [judge] reads.

#![allow(dead_code, reason = "each test binary uses a part")]

pub(crate) mod expected;
mod fleet;
pub(crate) mod judge;
mod log;
mod report;
pub(crate) mod server;
pub(crate) mod stores;
pub(crate) mod workload;

use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use expected::{DEFAULT_TTL, Expected, Fate, IN_USE_WITHIN, Length, Limit};
use fleet::Fleet;
use leasehold_testkit::boot_now;
pub(crate) use report::Report;
use workload::{Role, Run};

const LOOK_EVERY: Duration = Duration::from_millis(50);
/// More would take so long to connect that the default timeout ends them.
const STARTS_AT_ONCE: usize = 4;
/// For runs to start and connect on a busy machine.
const READY_WITHIN: Duration = Duration::from_secs(60);
/// Just before the first renewal at the default TTL, which is the worst time for a holder.
const WORST_AGE: Duration = Duration::from_secs(9);
/// From a waiter's first refusal until it is in the queue. A denial of its first subscription counts as a mistake.
const JOINED_AFTER: Duration = Duration::from_secs(2);
/// From the store's failure to the end of the short jobs.
const JOBS_END_AFTER: Duration = Duration::from_secs(1);
/// For a server to restart on a busy machine.
const RESTARTS_WITHIN: Duration = Duration::from_secs(20);
/// For all runs to have their turn once the jobs end at once. Only a failing campaign waits that long.
const DRAINED_WITHIN: Duration = Duration::from_secs(15);

/// Something that happens to a store once.
pub(crate) trait Incident {
    /// The program, with its store in the environment.
    fn program(&self) -> Command;

    /// Returns when the store has failed.
    fn begin(&self);

    /// Called during an incident that leaves a server the time to restart.
    fn midway(&self) {}

    fn end(&self);

    /// For a store that returns in its own time after [`Incident::end`].
    fn is_over(&self) -> bool {
        true
    }
}

/// Starting servers and runs is most of the campaign's load, so tests take turns with it.
pub(crate) fn turn_to_start() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs a workload for each TTL of `length` through the incident, and judges them.
pub(crate) fn meet(incident: &dyn Incident, length: &Length, limits: &[Limit]) -> Report {
    let columns = length.ttls.iter().filter_map(|ttl| Expected::new(length, *ttl, limits));
    let mut scene = Scene(columns.map(|expected| Fleet::new(incident, expected)).collect());
    let lasting = *length.lasts.start();
    let turn = turn_to_start();
    scene.start(Role::Ends, "ready");
    let started = boot_now();
    scene.start(Role::Stays, "ready");
    scene.start(Role::Waits, "waits");
    drop(turn);
    scene.pass_time(boot_now() + JOINED_AFTER);
    // Holders that must stop are judged from the store's failure, which is more exact the younger their grants are.
    if lasting < DEFAULT_TTL {
        scene.pass_time(started + WORST_AGE);
    }

    let fails = scene.note("fails");
    incident.begin();
    let failed = scene.note("failed");
    scene.pass_time(failed + JOBS_END_AFTER);
    scene.finish(Role::Ends);
    if lasting > RESTARTS_WITHIN {
        scene.pass_time(fails + lasting - RESTARTS_WITHIN);
        incident.midway();
    }
    scene.pass_time((fails + lasting).max(failed + JOBS_END_AFTER * 2));
    scene.note("returns");
    incident.end();
    scene.watch(fails + *length.lasts.end() * 2, |_| incident.is_over());
    let returned = scene.note("returned");

    // Only a holder that outlives its TTL shows that it renews again. Two minutes would take too long.
    let observed = (failed + DEFAULT_TTL).max(returned + IN_USE_WITHIN);
    let columns = scene.0.iter().map(|fleet| &fleet.expected);
    let stopping = columns.filter(|expected| expected.fate(returned - fails) != Fate::Stays);
    let free =
        stopping.map(|expected| expected.free_after_a_stop(failed, returned)).fold(observed, Duration::max);
    let follow = |fleets: &mut [Fleet<'_>]| {
        fleets.iter_mut().for_each(Fleet::start_followers);
        fleets.iter().all(Fleet::has_exited)
    };
    scene.watch(observed, follow);
    scene.finish(Role::Stays);
    scene.finish(Role::Waits);
    scene.watch(free + DRAINED_WITHIN, follow);
    Report::of(&scene.0)
}

/// The workloads that share an incident.
struct Scene<'a>(Vec<Fleet<'a>>);

impl<'a> Scene<'a> {
    /// Keeps the logs current until `is_done`, or until `deadline` on the boot clock. Returns which it was.
    fn watch(&mut self, deadline: Duration, mut is_done: impl FnMut(&mut [Fleet<'a>]) -> bool) -> bool {
        loop {
            self.0.iter_mut().for_each(Fleet::observe);
            if is_done(&mut self.0) {
                return true;
            }
            let Some(left) = deadline.checked_sub(boot_now()) else { return false };
            std::thread::sleep(left.min(LOOK_EVERY));
        }
    }

    fn pass_time(&mut self, until: Duration) {
        self.watch(until, |_| false);
    }

    /// Starts the runs with this role, and waits until each has logged `what`.
    fn start(&mut self, role: Role, what: &str) {
        for index in 0..self.0.len() {
            let runs: Vec<Run> = self.0[index].expected.with_role(role).copied().collect();
            for wave in runs.chunks(STARTS_AT_ONCE) {
                wave.iter().for_each(|run| self.0[index].spawn(*run));
                self.watch(boot_now() + READY_WITHIN, |fleets| {
                    let fleet = &fleets[index];
                    wave.iter().all(|run| fleet.has_logged(run, what) || fleet.has_logged(run, "exit"))
                });
                let fleet = &self.0[index];
                for run in wave {
                    let said = fleet.said_by(run.id);
                    assert!(fleet.has_logged(run, what), "{} did not log `{what}`:\n{said}", run.id);
                }
            }
        }
    }

    fn finish(&mut self, role: Role) {
        self.0.iter_mut().for_each(|fleet| fleet.finish(role));
    }

    fn note(&self, what: &str) -> Duration {
        self.0.iter().for_each(|fleet| fleet.note(what));
        boot_now()
    }
}
