//! Server processes whose connection was closed in the middle of a write.
//!
//! A commit that waits for a synchronous standby ignores both `statement_timeout` and the end of its connection. While
//! the standby is away, each try would leave a process behind until `max_connections` is reached. So the next call or
//! login ends them.

use std::collections::HashSet;
use std::sync::Arc;

use parking_lot::Mutex;

/// More are not remembered.
const REMEMBERED_MAX: usize = 1_024;

/// Identifies a server process, also after its pid was reused or the server was replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Process {
    pub(crate) pid: i32,
    pub(crate) login_us: i64,
    pub(crate) server_started_us: i64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Abandoned(Arc<Mutex<Processes>>);

#[derive(Debug, Default)]
struct Processes {
    writing: HashSet<Process>,
    abandoned: Vec<Process>,
}

impl Abandoned {
    pub(crate) fn all(&self) -> Vec<Process> {
        self.0.lock().abandoned.clone()
    }

    /// Call it once the server has answered the request to end them: a caller that is cancelled must leave them here.
    pub(crate) fn forget(&self, ended: &[Process]) {
        self.0.lock().abandoned.retain(|process| !ended.contains(process));
    }

    /// Abandons the writes that are under way.
    pub(crate) fn add_unanswered(&self) {
        let Processes { writing, abandoned } = &mut *self.0.lock();
        abandoned.extend(writing.drain());
    }

    /// Notes the start of a write.
    pub(crate) fn in_flight(&self, process: Process) -> InFlight<'_> {
        self.0.lock().writing.insert(process);
        InFlight { of: self, process, is_answered: false }
    }
}

/// A write under way. Dropped before [`InFlight::answered`], it marks its process as abandoned.
pub(crate) struct InFlight<'a> {
    of: &'a Abandoned,
    process: Process,
    is_answered: bool,
}

impl InFlight<'_> {
    pub(crate) fn answered(mut self) {
        self.is_answered = true;
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let mut all = self.of.0.lock();
        if all.writing.remove(&self.process) && !self.is_answered && all.abandoned.len() < REMEMBERED_MAX {
            all.abandoned.push(self.process);
        }
    }
}
