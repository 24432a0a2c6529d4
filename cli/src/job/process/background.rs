//! The work that a command started in the background, as opposed to the daemons that it left.
//!
//! A process that has stayed in the command's session is work, with everything below it. Any other is a daemon.

use std::collections::HashSet;
use std::process::Child;
use std::time::Duration;

use leasehold::BootTime;
use leasehold::backend::{Clock, SystemClock};
use rustix::process::{WaitOptions, getpid, set_child_subreaper, wait};

use super::kin::{Claim, Id};
use super::proc::PipeEnd;
use super::tree::{Children, Tree};

/// Between two looks at background work. No event tells that a process has left its session.
pub(crate) const WORK_LOOK: Duration = Duration::from_millis(200);
/// A shorter wait is not reported, so that `exec > >(tee log)` causes no mail from cron.
pub(crate) const QUIET_WAIT: Duration = Duration::from_secs(1);

/// What is left of a command's work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// Some of it can end by itself.
    Running,
    /// All of it reads pipes that daemons keep open, so it ends only after those.
    HeldByDaemons,
    Done,
}

impl Tree {
    /// The state of the work of `command`, which has ended. A look that is not through by `limit` counts as work.
    pub(crate) fn work(&self, command: i32, limit: BootTime) -> Work {
        let Some((mut work, daemons)) = self.work_and_daemons(command, limit) else { return Work::Running };
        if work.is_empty() {
            return Work::Done;
        }
        let mut writers = daemons;
        // Repeated, because a reader that is held open holds the next one of its pipeline open.
        while !writers.is_empty() && SystemClock.now() < limit {
            let written: HashSet<_> =
                writers.iter().flat_map(|id| self.proc.pipes(id.pid, PipeEnd::Write)).collect();
            let is_held = |id: &mut Id| self.inputs(id.pid, &[]).iter().any(|pipe| written.contains(pipe));
            let held = work.extract_if(.., is_held).map(|id| id.pid).collect();
            writers = self.descend(held, limit);
        }
        if work.is_empty() { Work::HeldByDaemons } else { Work::Running }
    }

    /// The topmost processes of the work of `command`.
    pub(crate) fn workers(&self, command: i32, limit: BootTime) -> Vec<Id> {
        self.work_and_daemons(command, limit).unwrap_or_default().0
    }

    fn work_and_daemons(&self, command: i32, limit: BootTime) -> Option<(Vec<Id>, Vec<Id>)> {
        // The command may have started a session of its own.
        let sessions = [self.proc.stat(self.root)?.session, command];
        let (mut work, mut daemons) = (Vec::new(), Vec::new());
        let mut open = self.own_children();
        let mut seen: HashSet<i32> = open.iter().copied().collect();
        while let Some(pid) = open.pop() {
            if SystemClock.now() >= limit {
                return None;
            }
            let Some(stat) = self.proc.stat(pid).filter(|stat| stat.alive) else { continue };
            let id = Id { pid, started: stat.started };
            if sessions.contains(&stat.session) {
                work.push(id);
            } else {
                daemons.push(id);
                open.extend(self.proc.children(pid).into_iter().filter(|child| seen.insert(*child)));
            }
        }
        Some((work, daemons))
    }
}

/// Runs a command, and after a success waits for its background work. For `leasehold step`, which has no guardian.
#[derive(Debug)]
pub(crate) struct Reaper(Tree);

impl Reaper {
    /// Adopts the orphans of the commands that this process starts from now on. None without `/proc`.
    pub(crate) fn new() -> Option<Self> {
        let tree = Tree::below_self(Claim::Everybody).ok()?;
        set_child_subreaper(Some(getpid())).ok()?;
        Some(Reaper(tree))
    }

    /// Returns the status of `command`. `report` gets the processes that a long wait is for.
    pub(crate) fn wait(
        mut self,
        command: &Child,
        report: impl FnOnce(&str),
    ) -> std::io::Result<std::process::ExitStatus> {
        let command = command.id().cast_signed();
        let status: std::process::ExitStatus = loop {
            if let Some((pid, status)) = rustix::io::retry_on_intr(|| wait(WaitOptions::empty()))?
                && pid.as_raw_pid() == command
            {
                break std::os::unix::process::ExitStatusExt::from_raw(status.as_raw());
            }
        };
        let (report_at, mut report) = (SystemClock.now() + QUIET_WAIT, Some(report));
        // A look misses a process whose parent exits meanwhile, so it takes two.
        let mut was_running = true;
        while status.success() && self.0.reap(|_, _| {}) != Children::None {
            let is_running = self.0.work(command, BootTime::MAX) == Work::Running;
            if !is_running && !was_running {
                break;
            }
            was_running = is_running;
            if let Some(report) = report.take_if(|_| is_running && SystemClock.now() >= report_at) {
                report(&self.0.listing(&self.0.workers(command, BootTime::MAX)).who);
            }
            std::thread::sleep(WORK_LOOK);
        }
        Ok(status)
    }
}
