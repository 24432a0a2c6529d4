//! The runs that meet an incident.

use Lock::{Exclusive, Leader, Once, Patient, Permit, Shared, Steps};
use Role::{Ends, Follows, Stays, Waits};

/// What a run does during the incident.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It holds its name throughout.
    Stays,
    /// Its work finishes shortly after the store has failed.
    Ends,
    /// It has reached the store, and waits for the name.
    Waits,
    /// It starts afterwards, and shows whether the work of its name was recorded.
    Follows,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lock {
    Exclusive,
    /// Exclusive, with a limit on its wait.
    Patient,
    Leader,
    Shared,
    /// One of [`PERMITS`].
    Permit,
    Once,
    Steps(&'static str),
}

pub(crate) const PERMITS: usize = 2;

impl Lock {
    pub(crate) fn args(self) -> Vec<String> {
        let permits = PERMITS.to_string();
        let args: &[&str] = match self {
            Exclusive => &["run"],
            Patient => &["run", "--wait", "1h"],
            Leader => &["elect"],
            Shared => &["run", "--shared"],
            Permit => &["run", "--limit", &permits],
            Once => &["run", "--once-for", "key"],
            Steps(job) => &["run", "--steps", job],
        };
        args.iter().map(|&arg| arg.to_owned()).collect()
    }
}

/// One process of the program.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run {
    pub(crate) id: &'static str,
    pub(crate) name: &'static str,
    pub(crate) role: Role,
    pub(crate) lock: Lock,
    /// A case of `job.sh`.
    pub(crate) job: &'static str,
    /// The job's own exit code.
    pub(crate) code: i32,
}

const fn run(id: &'static str, name: &'static str, role: Role, lock: Lock, job: &'static str) -> Run {
    Run { id, name, role, lock, job, code: 0 }
}

const fn failing(run: Run) -> Run {
    Run { code: 3, ..run }
}

pub(crate) const WORKLOAD: &[Run] = &[
    run("holder", "long", Stays, Exclusive, "hold"),
    run("waiter", "long", Waits, Exclusive, "hold"),
    run("leader", "service", Stays, Leader, "hold"),
    run("standby-1", "service", Waits, Leader, "hold"),
    run("standby-2", "service", Waits, Leader, "hold"),
    run("long-reader", "catalog", Stays, Shared, "hold"),
    failing(run("short", "busy", Ends, Exclusive, "hold")),
    run("next", "busy", Waits, Exclusive, "hold"),
    run("reader-1", "table", Ends, Shared, "hold"),
    run("reader-2", "table", Ends, Shared, "hold"),
    run("writer", "table", Waits, Patient, "hold"),
    run("long-permit", "pool", Stays, Permit, "hold"),
    run("short-permit", "pool", Ends, Permit, "hold"),
    run("next-permit", "pool", Waits, Permit, "hold"),
    run("nightly", "report", Ends, Once, "work"),
    run("nightly-rival", "report", Waits, Once, "work"),
    run("keyed", "invoice", Ends, Once, "work"),
    run("keyed-again", "invoice", Follows, Once, "work"),
    // The job fails after its step, so that the log stays for the retry.
    failing(run("stepping", "mail", Ends, Steps("first"), "in-step")),
    failing(run("stepping-again", "mail", Follows, Steps("first"), "in-step")),
    // Another job is refused until the log of the first is deleted.
    run("stepped", "close", Ends, Steps("first"), "after-step"),
    run("other-job", "close", Follows, Steps("second"), "hold"),
];
