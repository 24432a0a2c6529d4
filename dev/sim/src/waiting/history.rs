//! What the callers of a run asked for and believed, in true time.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use leasehold_core::{LeaseName, Token};

use crate::clock::TrueTime;
use crate::plan::SECOND;

/// The time of something that has not happened.
pub(super) const NEVER: u64 = u64::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Kind {
    /// An exclusive lock on one name.
    Writer,
    Reader,
    Permit,
    /// A change of the semaphore's limit while it is in use.
    SetLimit,
    /// Its `limit` is that of the callers.
    ResetLimit,
    All,
    Election,
    Periodic,
}

impl Kind {
    pub(super) fn changes_limit(self) -> bool {
        matches!(self, Kind::SetLimit | Kind::ResetLimit)
    }

    pub(super) fn is_lock(self) -> bool {
        self != Kind::Permit && !self.changes_limit()
    }

    pub(super) fn word(self) -> &'static str {
        match self {
            Kind::Writer => "writer",
            Kind::Reader => "reader",
            Kind::Permit => "permit",
            Kind::SetLimit => "set_limit",
            Kind::ResetLimit => "reset_limit",
            Kind::All => "lock_all",
            Kind::Election => "election",
            Kind::Periodic => "periodic job",
        }
    }
}

/// The entry point of a writer, a reader or a permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Api {
    /// `run`.
    Run,
    /// `Lock::acquire_observed`.
    Guard,
    /// `LeaseClient::acquire_observed` or `try_acquire`. Only for writers.
    Client,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Period {
    /// Of `once_per`, by its start.
    Time(u64),
    /// Of `once_for`.
    Key(u32),
}

impl Period {
    /// Whether a record of this period makes a job skip `other`.
    pub(super) fn covers(self, other: Period) -> bool {
        match (self, other) {
            (Period::Time(recorded), Period::Time(other)) => recorded >= other,
            _ => self == other,
        }
    }
}

/// How a call ended.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum End {
    /// The work ended in time, and the release was awaited.
    Done,
    /// The work ended in time, and the guard was dropped.
    Dropped,
    /// The period was done already.
    Skipped,
    /// The periodic job returned an error.
    JobFailed,
    /// The try was refused or the wait timed out, with the token of the holder that it saw.
    Held(Option<Token>),
    LimitMismatch,
    /// The lease ended before the work did, or before its grant arrived.
    Lost,
    Outage,
    /// An error that no run should see.
    Unexpected(String),
    Cancelled,
    /// Also the state of a call that has not ended.
    Crashed,
}

/// One call of the public API.
#[derive(Clone, Debug, Hash)]
pub(super) struct Request {
    pub(super) id: usize,
    pub(super) process: usize,
    /// Whether its process uses the store's own modes.
    pub(super) is_native: bool,
    pub(super) kind: Kind,
    pub(super) api: Api,
    pub(super) names: Vec<&'static str>,
    pub(super) ttl: u64,
    /// Zero for a try, `NEVER` for no limit.
    pub(super) wait: u64,
    /// How many may hold it: one, except for a permit.
    pub(super) limit: u32,
    /// How many permits it takes.
    pub(super) permits: u32,
    /// A writer downgrades after its work, and `lock_all` reads its first name.
    pub(super) reads_too: bool,
    pub(super) period: Option<Period>,
    pub(super) began: u64,
    /// When its work started; for a leader, in its last term.
    pub(super) served: u64,
    /// When its work reported success.
    pub(super) succeeded: u64,
    pub(super) ended: u64,
    pub(super) end: End,
}

impl Request {
    pub(super) fn is_try(&self) -> bool {
        self.wait == 0
    }

    /// When it stopped waiting.
    pub(super) fn waited_until(&self) -> u64 {
        self.served.min(self.ended)
    }

    /// Whether one of the two wants permits of a name whose lock the other wants.
    pub(super) fn is_other_kind(&self, other: &Request) -> bool {
        (self.kind == Kind::Permit) != (other.kind == Kind::Permit) && self.shares_a_name(other)
    }

    pub(super) fn shares_a_name(&self, other: &Request) -> bool {
        self.id != other.id && self.names.iter().any(|name| other.names.contains(name))
    }
}

/// Work under one lease.
#[derive(Clone, Debug, Hash)]
pub(super) struct Hold {
    pub(super) request: usize,
    /// The lease's name: for a permit, not that of the request.
    pub(super) name: LeaseName,
    pub(super) token: Token,
    pub(super) is_shared: bool,
    /// The TTL that the lease reports.
    pub(super) ttl: u64,
    /// When the request was sent that gave the work its first deadline.
    pub(super) asked: u64,
    pub(super) from: u64,
    /// The last deadline that the work saw.
    pub(super) deadline: u64,
    /// When the work ended or was dropped.
    pub(super) ended: u64,
}

impl Hold {
    /// Whether the work relied on the lease at this time.
    pub(super) fn is_valid_at(&self, at: u64) -> bool {
        (self.from..self.deadline.min(self.ended)).contains(&at)
    }
}

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct History {
    /// In the order in which they began.
    pub(super) requests: Vec<Request>,
    /// In the order in which they began.
    pub(super) holds: Vec<Hold>,
    /// No fault lasts beyond this time.
    pub(super) calm_from: u64,
    /// From this time on, no fault has left a trace.
    pub(super) quiet_from: u64,
}

impl History {
    pub(super) fn request_of(&self, hold: &Hold) -> &Request {
        &self.requests[hold.request]
    }
}

/// The history of a run while it is written. Clones share it.
#[derive(Clone)]
pub(super) struct Recorder {
    history: Arc<Mutex<History>>,
    time: TrueTime,
}

impl Recorder {
    pub(super) fn new(time: &TrueTime) -> Self {
        Recorder { history: Arc::default(), time: time.clone() }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn now(&self) -> u64 {
        self.time.get()
    }
}

/// Prints nanoseconds as seconds.
pub(super) struct Seconds(pub(super) u64);

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            NEVER => f.write_str("never"),
            ns => write!(f, "{}.{:04}", ns / SECOND, ns % SECOND / 100_000),
        }
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let link = if self.is_native { "native" } else { "emulating" };
        write!(f, "#{} ({} of {:?} in {link} p{})", self.id, self.kind.word(), self.names, self.process)
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "calm from {}, quiet from {}", Seconds(self.calm_from), Seconds(self.quiet_from))?;
        for request in &self.requests {
            let Request { api, limit, permits, reads_too, period, end, .. } = request;
            let [ttl, wait, began, ended] =
                [request.ttl, request.wait, request.began, request.ended].map(Seconds);
            write!(
                f,
                "{began}..{ended} {request} {api:?} ttl {ttl} timeout {wait} permits {permits}/{limit} {reads_too}"
            )?;
            period.iter().try_for_each(|period| write!(f, " {period:?}"))?;
            if request.ended == NEVER { writeln!(f) } else { writeln!(f, ": {end:?}") }?;
            for hold in self.holds.iter().filter(|hold| hold.request == request.id) {
                let [from, ended, deadline] = [hold.from, hold.ended, hold.deadline].map(Seconds);
                writeln!(
                    f,
                    "    {from}..{ended} holds {:?}, token {}, deadline {deadline}",
                    hold.name, hold.token
                )?;
            }
        }
        Ok(())
    }
}
