//! Server processes whose connection was closed in the middle of a write.
//!
//! A commit that waits for a synchronous standby ignores both `statement_timeout` and the end of its connection. While
//! the standby is away, each try would leave a process behind until `max_connections` is reached. So the next login
//! ends them.

use std::sync::{Arc, Mutex, PoisonError};

use crate::statements::{PgQuery, Statement};

/// More are not remembered.
const REMEMBERED_MAX: usize = 1_024;

/// Identifies a server process, also after its pid was reused or the server was replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Process {
    pub(crate) pid: i32,
    pub(crate) login_us: i64,
    pub(crate) server_started_us: i64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Abandoned(Arc<Mutex<Vec<Process>>>);

impl Abandoned {
    fn list(&self) -> std::sync::MutexGuard<'_, Vec<Process>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.list().is_empty()
    }

    pub(crate) fn add(&self, process: Process) {
        let mut list = self.list();
        if list.len() < REMEMBERED_MAX {
            list.push(process);
        }
    }

    /// The statement that ends them all; none if there are none. They are forgotten.
    pub(crate) fn take(&self, reap: &Statement) -> Option<PgQuery> {
        let all = std::mem::take(&mut *self.list());
        let pids: Vec<i32> = all.iter().map(|process| process.pid).collect();
        let logins: Vec<i64> = all.iter().map(|process| process.login_us).collect();
        let starts: Vec<i64> = all.iter().map(|process| process.server_started_us).collect();
        (!all.is_empty()).then(|| reap.query().bind(pids).bind(logins).bind(starts))
    }
}

/// A statement under way. Dropped before [`InFlight::answered`], it marks its process as abandoned.
pub(crate) struct InFlight<'a>(pub(crate) Option<(&'a Abandoned, Process)>);

impl InFlight<'_> {
    pub(crate) fn answered(mut self) {
        self.0 = None;
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        if let Some((abandoned, process)) = self.0 {
            abandoned.add(process);
        }
    }
}
