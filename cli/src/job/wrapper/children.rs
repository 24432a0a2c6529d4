//! The wait for background work: the job counts as running until the guardian has no process left.

use super::outcome::JobEnd;

/// The end of a command whose background processes may still run.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChildWait {
    command: JobEnd,
    /// The first signal that cut the wait short.
    stopped_by: Option<i32>,
}

impl ChildWait {
    pub(super) fn after(command: JobEnd) -> Self {
        ChildWait { command, stopped_by: None }
    }

    pub(super) fn note_stop(&mut self, signal: i32) {
        self.stopped_by.get_or_insert(signal);
    }

    pub(super) fn was_stopped(self) -> bool {
        self.stopped_by.is_some()
    }

    /// The command's own end, unless that would report unfinished work as a success.
    pub(super) fn end(self) -> JobEnd {
        match (self.command, self.stopped_by) {
            (JobEnd::Exited(0), Some(signal)) => JobEnd::Killed(signal),
            (command, _) => command,
        }
    }
}
