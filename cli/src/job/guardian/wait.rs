//! The guardian's wait for the background work of a command that has ended.

use leasehold::BootTime;
use leasehold::backend::{Clock, SystemClock};
use rustix::process::{Pid, Signal, WaitStatus};

use super::awaited::{Awaited, Wait};
use super::{Guardian, Phase};
use crate::job::process::background::{QUIET_WAIT, WORK_LOOK, Work};
use crate::job::protocol::{LeftoverAction, Report};
use crate::job::wrapper::deadline::Flag;

impl Guardian {
    /// The command has ended, and has left processes.
    pub(super) fn begin_wait(&mut self, command: Pid, status: WaitStatus) {
        let is_running = self.phase == Phase::Running;
        // As after `trap 'exit 0' TERM; sleep infinity & wait`, where a wait would never end.
        let was_stopped = self.deadline.as_ref().is_some_and(|file| file.has(Flag::Stopping));
        let waits = match self.awaited {
            Awaited::Nobody => false,
            Awaited::Work if is_running && status.exit_status() == Some(0) => {
                self.unawaited = was_stopped.then_some(command);
                !was_stopped
            }
            Awaited::Work => false,
            Awaited::Everybody => true,
        };
        if !waits {
            return;
        }
        let now = SystemClock.now();
        self.wait =
            Some(Wait { command: command.as_raw_pid(), work: Work::Running, report_at: now + QUIET_WAIT });
        if is_running {
            self.phase = Phase::Waiting(now);
        }
        self.tell(&Report::Waiting);
    }

    /// Looks for work. If there is some, the wait goes on, and this returns true.
    pub(super) fn awaits_work(&mut self, now: BootTime) -> bool {
        let Some(mut wait) = self.wait else { return false };
        let limit = (now + WORK_LOOK).min(self.times.term_at).min(self.times.kill_at);
        // In a storm, processes end faster than a look finds them.
        let is_all_work = self.awaited == Awaited::Everybody || self.in_a_storm;
        wait.work = if is_all_work { Work::Running } else { self.tree.work(wait.command, limit) };
        if wait.work == Work::Running {
            self.phase = Phase::Waiting(now + WORK_LOOK);
            if now >= wait.report_at {
                let who = if is_all_work { self.glance() } else { self.tree.workers(wait.command, limit) };
                self.tell_left(LeftoverAction::Wait, &who);
                if !who.is_empty() {
                    wait.report_at = BootTime::MAX;
                }
            }
        }
        self.wait = Some(wait);
        wait.work == Work::Running
    }

    /// Processes are about to be stopped. If a signal has left work among them, the command's 0 is no success.
    pub(super) fn drop_unawaited(&mut self) {
        let limit = (SystemClock.now() + WORK_LOOK).min(self.times.term_at).min(self.times.kill_at);
        if self.unawaited.is_some_and(|command| self.tree.work(command.as_raw_pid(), limit) == Work::Running)
        {
            self.unawaited = None;
            self.tell(&Report::Killed { signal: self.first.as_raw() });
        }
    }

    /// The whole tree is about to get `signal`. Unfinished work makes the run fail.
    pub(super) fn cut_short(&mut self, signal: Signal) {
        self.raise(Flag::CutShort);
        if self.wait.is_some_and(|wait| wait.work != Work::Done) {
            self.tell(&Report::Killed { signal: signal.as_raw() });
        }
    }
}
