//! The error type of locks and elections. The crate's other errors convert into it.

use std::time::Duration;

use super::Lock;
use crate::recipes::periodic::Schedule;
use crate::{
    AcquireError, BackendError, Contention, HolderInfoError, LeaseName, LeaseOver, NameError, RenewError,
    RevokeError, RuleError, RunError, SettingsError, Stale, StepError, TokenError, WatchdogError,
};

/// Any error of leasehold. `?` converts the more specific errors into it.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The lock is taken, and the wait timed out, or its caller would have waited for itself.
    #[error("{name:?} is {}{}: nothing was acquired", .seen.describe(), after(.waited))]
    #[non_exhaustive]
    Held {
        /// The name.
        name: LeaseName,
        /// How long the call waited; zero if it did not.
        waited: Duration,
        /// The holder that was seen last.
        seen: Box<Contention>,
    },
    /// The lease ended before the work did.
    #[error(transparent)]
    Lost(#[from] LeaseOver),
    /// The store did not respond, or refused the request.
    #[error(transparent)]
    Backend(#[from] BackendError),
    /// The name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The label or metadata is invalid.
    #[error(transparent)]
    Holder(#[from] HolderInfoError),
    /// The settings contradict each other.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// The lock's options are invalid.
    #[error(transparent)]
    Invalid(#[from] InvalidLock),
    /// Permits of the semaphore are taken, or waited for, under another limit.
    #[error(
        "the semaphore {name:?} is in use with a limit of {in_use}, not {requested}: nothing was acquired. Use the same limit everywhere; it can change once all permits are released and nobody waits. A killed waiter counts for up to 6 s"
    )]
    #[non_exhaustive]
    LimitMismatch {
        /// The semaphore's name.
        name: LeaseName,
        /// The limit that this client requested.
        requested: u32,
        /// The limit of the current holders and waiters.
        in_use: u32,
    },
    /// The last run of a periodic job is recorded far in the future.
    #[error(
        "the last run of {name:?} is recorded {} s ahead of this host's clock: nothing was started. Correct this host's clock; if the recording host's clock was wrong, reset the record",
        .ahead.as_secs()
    )]
    #[non_exhaustive]
    ClockSkew {
        /// The job's name.
        name: LeaseName,
        /// How far the record is ahead.
        ahead: Duration,
    },
    /// The last run of a calendar job was recorded in a time zone with other rules.
    #[error(
        "the last run of {name:?} is recorded in the time zone {recorded:?}, and this host uses {requested:?}: nothing was started. Use the same zone on every host; to change it, reset the record"
    )]
    #[non_exhaustive]
    ZoneMismatch {
        /// The job's name.
        name: LeaseName,
        /// This client's zone.
        requested: String,
        /// The zone of the last run.
        recorded: String,
    },
    /// The acquisition failed for another reason.
    #[error(transparent)]
    Acquire(AcquireError),
    /// An error of another call, such as connecting. It can be downcast to its own type.
    #[error(transparent)]
    Other(Box<dyn std::error::Error + Send + Sync>),
}

crate::debug_as_display!(Error);

/// Invalid options of a lock. Nothing was written to the store.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidLock {
    /// The limit is zero, or above [`Lock::LIMIT_MAX`].
    #[error("a semaphore needs a limit from 1 to {}, not {limit}", Lock::LIMIT_MAX)]
    Limit {
        /// The limit that was given.
        limit: u32,
    },
    /// The number of permits is zero, or above the limit.
    #[error(
        "a semaphore with a limit of {limit} grants 1 to {limit} permits at once, not {permits}: ask for fewer, or raise the limit"
    )]
    Permits {
        /// The number that was given.
        permits: u32,
        /// The semaphore's limit.
        limit: u32,
    },
    /// `permits` was given without `limit`.
    #[error("a number of permits needs the semaphore's limit: add `limit`")]
    PermitsWithoutLimit,
    /// A reader or a permit was to be downgraded.
    #[error("only an exclusive lock can be downgraded; this lease is unchanged")]
    NotExclusive,
    /// Both `shared` and `limit` were given.
    #[error("a lock cannot be shared and have a limit: choose one")]
    SharedWithLimit,
    /// The set of names is empty.
    #[error("no names were given: lock at least one")]
    NoNames,
    /// The set of names has a duplicate.
    #[error("{name:?} is given twice: list each name once")]
    DuplicateName {
        /// The repeated name.
        name: LeaseName,
    },
    /// The name leaves no room for the records that are derived from it.
    #[error("this kind of lock needs a name of at most {max} bytes, and this one has {bytes}: shorten it")]
    NameTooLong {
        /// The name's length.
        bytes: usize,
        /// The longest name.
        max: usize,
    },
    /// The period is shorter than a millisecond.
    #[error("a period must be at least 1 ms")]
    ZeroPeriod,
    /// A periodic job was combined with `shared` or `limit`.
    #[error("a job that runs once per period needs an exclusive lock: remove `shared` or `limit`")]
    PeriodNotExclusive,
    /// The key of a period is blank, too long, or has a control character.
    #[error(
        "the key of a period must not be blank, and has at most {} bytes and no control characters",
        Schedule::KEY_BYTES_MAX
    )]
    PeriodKey,
    /// The offset is as long as the period, or was given for a key.
    #[error(
        "an offset needs a duration or a calendar period, and must be shorter than it (28 days for a month)"
    )]
    PeriodOffset,
    /// The age of a key is shorter than a millisecond, or was given for a period.
    #[error("only a key can be forgotten after an age, which must be at least 1 ms")]
    KeyAge,
    /// The host's time zone database has no zone of that name.
    #[error("unknown time zone: use a name such as Europe/Athens or UTC, and check that tzdata is installed")]
    UnknownZone,
    /// The host's own time zone cannot be determined.
    #[error(
        "this host's time zone is not known: install tzdata, correct TZ or /etc/localtime, or name a zone"
    )]
    NoLocalZone,
    /// The period would end after the year 9999.
    #[error("the calendar ends with the year 9999: correct this host's clock")]
    BeyondCalendar,
    /// A [detached lease](Lock::acquire_detached) was given an option that needs a running holder.
    #[error(
        "`{option}` needs a running holder, and a detached lease has none: remove it, or hold the lock in this process"
    )]
    NotDetachable {
        /// The name of the option.
        option: &'static str,
    },
    /// The store shows that the token belongs to a running holder, not to a [detached lease](Lock::acquire_detached).
    #[error(
        "this token belongs to a running holder, not to a detached lease; nothing changed. Let that holder release it, or revoke it"
    )]
    NotDetached,
}

crate::debug_as_display!(InvalidLock);

fn after(waited: &Duration) -> String {
    if waited.is_zero() { String::new() } else { format!(" after waiting for {waited:.1?}") }
}

impl Error {
    /// Whether the lock was taken, as opposed to a failure.
    pub fn is_held(&self) -> bool {
        matches!(self, Error::Held { .. })
    }
}

impl Contention {
    /// Completes the sentence "the name is …" if a limit or a waiter is in the way, and not the one holder that is shown.
    /// Public for the CLI.
    #[doc(hidden)]
    pub fn limit_or_waiter(&self) -> Option<String> {
        let is_read = |holder: &crate::HolderView| holder.is_shared;
        Some(match (self.limit, &self.holder) {
            _ if self.is_sealed => return None,
            _ if self.rival.is_some() && !self.is_reserved_for_waiter => return None,
            (Some(0), _) => "paused by `leasehold limit`".to_owned(),
            (Some(limit), _) => match self.largest_ahead {
                0 => format!("at its limit of {limit}"),
                1 => format!("at its limit of {limit}, counting earlier waiters"),
                count => format!("at its limit of {limit}, counting a waiter for {count} permits"),
            },
            (_, Some(holder)) if self.is_behind_writer && is_read(holder) => {
                "held by readers, and a waiting writer goes before new ones".to_owned()
            }
            (_, None) if self.is_behind_writer => "reserved for a waiting writer".to_owned(),
            (_, None) if self.is_reserved_for_waiter => "reserved for an earlier waiter".to_owned(),
            _ => return None,
        })
    }

    /// Follows the holder in a sentence, if it is of the other kind than the caller. Public for the CLI.
    #[doc(hidden)]
    pub fn kind_of_rival(&self) -> &'static str {
        match &self.rival {
            None => "",
            Some(lease) if lease.slot().is_some() => " with a permit",
            Some(_) => " without a limit",
        }
    }

    /// Completes the sentence "the name is …".
    pub(crate) fn describe(&self) -> String {
        if let Some(cause) = self.limit_or_waiter().filter(|_| !self.is_nested) {
            return cause;
        }
        match self.holder.as_ref().map(|holder| holder.info.label()) {
            _ if self.is_nested => {
                "held by the enclosing `run` (locks are not reentrant; pass its lease on)".to_owned()
            }
            _ if self.is_own => "held by this client itself".to_owned(),
            None | Some("") => "still taken".to_owned(),
            Some(label) => format!(
                "held by {label}{}{}",
                self.kind_of_rival(),
                self.terms_of_detached().unwrap_or_default()
            ),
        }
    }

    /// Why a detached lease holds the name, and for how long.
    fn terms_of_detached(&self) -> Option<String> {
        let info = &self.holder.as_ref()?.info;
        let duration = info.detached_for()?;
        let reason = info.reason().map(|reason| format!(" ({reason})")).unwrap_or_default();
        Some(format!(
            "{reason} for up to {:.0} s more",
            self.remaining.unwrap_or(duration).as_secs_f64().ceil()
        ))
    }
}

impl From<AcquireError> for Error {
    fn from(error: AcquireError) -> Self {
        match error {
            AcquireError::Name(error) => Error::Name(error),
            AcquireError::Settings(error) => Error::Settings(error),
            AcquireError::Backend(error) => Error::Backend(error),
            AcquireError::TimedOut { name, waited, seen } => Error::Held { name, waited, seen },
            error => Error::Acquire(error),
        }
    }
}

/// Drops the output of work that ended late.
impl<T> From<RunError<T>> for Error {
    fn from(error: RunError<T>) -> Self {
        Error::Lost(error.over().clone())
    }
}

impl From<RenewError> for Error {
    fn from(error: RenewError) -> Self {
        match error {
            RenewError::Over(over) => Error::Lost(over),
            RenewError::Backend(error) => Error::Backend(error),
            RenewError::Settings(error) => Error::Settings(error),
        }
    }
}

/// Lets the work of a [periodic job](crate::recipes::periodic::OncePer::run) return an `io::Result`. `downcast` recovers the error.
impl From<Error> for std::io::Error {
    fn from(error: Error) -> Self {
        std::io::Error::other(error)
    }
}

/// Lets `?` convert errors into [`Error::Other`].
#[doc(hidden)]
#[macro_export]
macro_rules! other_errors {
    ($($error:ty),+) => {$(
        impl From<$error> for $crate::Error {
            fn from(error: $error) -> Self {
                $crate::Error::Other(Box::new(error))
            }
        }
    )+};
}

other_errors!(RevokeError, RuleError, Stale, StepError, TokenError, WatchdogError);
