//! Why a case failed, and whether a slow machine can explain it.

use std::any::TypeId;
use std::error::Error;
use std::fmt;
use std::io;
use std::panic::Location;

use leasehold_core::Error as LockError;
use leasehold_core::{
    AcquireError, BackendError, EndReason, ErrorKind, LeaseName, LeaseOver, LeaseState, LostCause,
    RenewError, RevokeError, RunError, SettingsError, StepError,
};
use leasehold_migrate::MigrationError;
use tokio::time::error::Elapsed;

use crate::Bench;
use crate::checker::{Violation, previous_grant_had_expired};
use crate::history::{Action, History, Kind, excerpt};

/// How much of a history a failure shows: what led to it, and no wall of text.
const LINES_SHOWN: usize = 20;
/// How many of the names that were used last a failure shows, unless the case knows which are involved.
const NAMES_SHOWN: usize = 3;

/// The type of a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FailureKind {
    /// A wrong result, or any failure that is not known to be of another type. Never retried.
    Safety,
    /// An upper time bound was missed, or a call timed out. Retried if the process stalled meanwhile.
    Timing,
    /// The harness did not do what the case needs, so the case shows nothing about the backend. Never retried.
    Harness,
    /// A call found the store unavailable although the case had done nothing to it. No result was wrong. Never retried.
    Availability,
}

impl FailureKind {
    /// `safety`, `timing`, `harness` or `availability`.
    pub fn word(self) -> &'static str {
        match self {
            FailureKind::Safety => "safety",
            FailureKind::Timing => "timing",
            FailureKind::Harness => "harness",
            FailureKind::Availability => "availability",
        }
    }

    /// Of several failures, a case reports the one of the highest gravity, so that a retry hides none.
    pub(crate) fn gravity(self) -> u8 {
        match self {
            FailureKind::Timing => 0,
            FailureKind::Availability => 1,
            FailureKind::Harness => 2,
            FailureKind::Safety => 3,
        }
    }

    /// Timing for a timeout, and for a lease whose time ran out by its holder's own clock.
    pub(crate) fn of_error<E: Error>(error: &E) -> Self {
        if let Some(error) = AcquireError::cast(error) {
            match error {
                AcquireError::Backend(error) => of_backend(error),
                AcquireError::TimedOut { .. }
                | AcquireError::GrantedTooLate { .. }
                | AcquireError::Settings(SettingsError::DeadlinePassed) => FailureKind::Timing,
                _ => FailureKind::Safety,
            }
        } else if let Some(error) = LockError::cast(error) {
            match error {
                LockError::Backend(error) => of_backend(error),
                LockError::Held { waited, .. } => timing_if(!waited.is_zero()),
                LockError::Lost(over) => of_state(&over.state),
                LockError::Acquire(error) => FailureKind::of_error(error),
                _ => FailureKind::Safety,
            }
        } else if let Some(RenewError::Backend(error)) = RenewError::cast(error) {
            of_backend(error)
        } else if let Some(RevokeError::Backend(error)) = RevokeError::cast(error) {
            of_backend(error)
        } else if let Some(RenewError::Over(over)) = RenewError::cast(error) {
            of_state(&over.state)
        } else if let Some(StepError::Over(over)) = StepError::cast(error) {
            of_state(&over.state)
        } else if let Some(StepError::Backend(error)) = StepError::cast(error) {
            of_backend(error)
        } else if let Some(MigrationError::Store(error)) = MigrationError::cast(error) {
            of_backend(error)
        } else if let Some(error) = RunError::<()>::cast(error) {
            of_state(&error.over().state)
        } else if let Some(over) = LeaseOver::cast(error) {
            of_state(&over.state)
        } else if let Some(error) = io::Error::cast(error) {
            timing_if(error.kind() == io::ErrorKind::TimedOut)
        } else if let Some(error) = BackendError::cast(error) {
            of_backend(error)
        } else {
            timing_if(Elapsed::cast(error).is_some())
        }
    }
}

/// `downcast_ref` for errors that may borrow, such as `PoisonError`: `?` in a user's case must accept those too.
/// Implement it only for types without a lifetime parameter.
trait Cast: Sized + 'static {
    #[allow(unsafe_code, reason = "std cannot downcast a type that is not `'static`")]
    fn cast<E>(error: &E) -> Option<&Self> {
        // SAFETY: equal ids mean equal types but for lifetimes, and `Self` has none.
        (typeid::of::<E>() == TypeId::of::<Self>())
            .then(|| unsafe { &*std::ptr::from_ref(error).cast::<Self>() })
    }
}

impl Cast for AcquireError {}
impl Cast for BackendError {}
impl Cast for Elapsed {}
impl Cast for io::Error {}
impl Cast for LeaseOver {}
impl Cast for LockError {}
impl Cast for MigrationError {}
impl Cast for RenewError {}
impl Cast for RevokeError {}
impl Cast for RunError<()> {}
impl Cast for StepError {}

fn timing_if(is_timing: bool) -> FailureKind {
    if is_timing { FailureKind::Timing } else { FailureKind::Safety }
}

/// Backends report a connection attempt that timed out as unavailable, so the causes count too.
fn of_backend(error: &BackendError) -> FailureKind {
    let timed_out = std::iter::successors(error.source(), |cause| (*cause).source())
        .any(|cause| cause.downcast_ref::<io::Error>().is_some_and(|e| e.kind() == io::ErrorKind::TimedOut));
    match error.kind() {
        ErrorKind::Unavailable if !timed_out => FailureKind::Availability,
        kind => timing_if(timed_out || kind == ErrorKind::Timeout),
    }
}

/// Timing if a deadline caused this state. A lease that the store took away before its deadline is a wrong result.
fn of_state(state: &LeaseState) -> FailureKind {
    timing_if(matches!(
        state,
        LeaseState::AtRisk { .. }
            | LeaseState::Lost(LostCause::Expired | LostCause::Paused { .. })
            | LeaseState::Ended(EndReason::MaxHold | EndReason::Deadline | EndReason::NoProgress)
    ))
}

/// Passes on the result of a call that the case expects to fail, unless it timed out or found the store unavailable.
///
/// Comparing those with the expected error would report a safety failure.
#[track_caller]
pub(crate) fn answered<T, E: Error>(result: Result<T, E>) -> Result<Result<T, E>, Failed> {
    match result {
        Err(error) if FailureKind::of_error(&error) != FailureKind::Safety => Err(Failed::from(error)),
        result => Ok(result),
    }
}

/// Checks a condition that relies on calls whose errors the client ignores, such as the release in `Lock::run`.
///
/// It is a timing failure if a call of type `action` got no response in this case, and otherwise a safety failure.
#[track_caller]
pub(crate) fn check_if_answered(
    bench: &Bench,
    action: Action,
    holds: bool,
    message: &str,
) -> Result<(), Failed> {
    if holds {
        return Ok(());
    }
    // Calls that began, less those that got a response.
    let mut unanswered = 0;
    bench.recorder().each(|event| match event.kind {
        Kind::Invoke if event.action == action => unanswered += 1,
        Kind::Ok | Kind::Fail if event.action == action => unanswered -= 1,
        _ => {}
    });
    if unanswered > 0 {
        return Err(Failed::timing(format!("{message}, after a {} got no response", action.word())));
    }
    Err(Failed::new(message))
}

/// Why a case failed, and where.
pub struct Failed {
    message: String,
    kind: FailureKind,
    at: &'static Location<'static>,
    /// The name that was granted where the case expected a refusal.
    second_grant: Option<LeaseName>,
    /// The lease names involved.
    names: Vec<String>,
    /// What the store was asked and answered before, as far as it was recorded.
    history: Option<String>,
}

impl Failed {
    /// Creates a safety failure at the caller's source location.
    #[track_caller]
    pub fn new(message: impl Into<String>) -> Self {
        let (message, at) = (message.into(), Location::caller());
        Failed {
            message,
            kind: FailureKind::Safety,
            at,
            second_grant: None,
            names: Vec::new(),
            history: None,
        }
    }

    /// Creates a timing failure, a missed upper time bound, at the caller's source location.
    #[track_caller]
    pub fn timing(message: impl Into<String>) -> Self {
        Failed::new(message).of_kind(FailureKind::Timing)
    }

    /// Creates a harness error at the caller's source location.
    #[track_caller]
    pub(crate) fn harness(message: impl Into<String>) -> Self {
        Failed::new(message).of_kind(FailureKind::Harness)
    }

    /// `name` was granted while another grant should have held it. See [`Failed::judged_by_clocks`].
    #[track_caller]
    pub(crate) fn second_grant(name: &LeaseName, message: impl Into<String>) -> Self {
        Failed { second_grant: Some(name.clone()), ..Failed::new(message) }.about([name])
    }

    /// The case got `error` where it `expected` something else. The error decides the type of the failure.
    #[track_caller]
    pub(crate) fn unexpected(expected: &str, error: &impl Error) -> Self {
        Failed::new(format!("expected {expected}, got the error: {error}"))
            .of_kind(FailureKind::of_error(error))
    }

    /// Sets the names involved. By default they are the names that the case used last.
    #[must_use]
    pub(crate) fn about<'a>(self, names: impl IntoIterator<Item = &'a LeaseName>) -> Self {
        Failed { names: names.into_iter().map(|name| name.as_str().to_owned()).collect(), ..self }
    }

    /// The type of this failure.
    pub fn kind(&self) -> FailureKind {
        self.kind
    }

    #[must_use]
    pub(crate) fn of_kind(self, kind: FailureKind) -> Self {
        Failed { kind, ..self }
    }

    /// Adds a circumstance to the message.
    #[must_use]
    pub(crate) fn noting(self, circumstance: &str) -> Self {
        Failed { message: format!("{}; {circumstance}", self.message), ..self }
    }

    /// Puts the cause before the message, which then only shows a symptom.
    #[must_use]
    pub(crate) fn caused_by(self, cause: &str) -> Self {
        Failed { message: format!("{cause}. The case saw: {}", self.message), second_grant: None, ..self }
    }

    /// A second grant is a timing failure only if the recorded clocks show that the first had expired.
    #[must_use]
    pub(crate) fn judged_by_clocks(mut self, history: &History) -> Self {
        if self.second_grant.as_ref().is_some_and(|name| previous_grant_had_expired(history, name.as_str())) {
            self.message.push_str(", after the previous grant had expired");
            self.kind = FailureKind::Timing;
        }
        self
    }

    /// The failure for a violation in `history`, after what the case itself reported. A missed time bound keeps the type
    /// of that report, and any other violation is a safety failure.
    #[track_caller]
    pub(crate) fn violation(found: &Violation, history: &History, of_the_case: Option<Failed>) -> Self {
        let message =
            format!("the history of this case breaks {found}; expected that {}", found.property.rule());
        let kind = match of_the_case.as_ref().map(Failed::kind) {
            None => timing_if(found.is_late()),
            Some(kind @ (FailureKind::Timing | FailureKind::Availability)) if found.is_late() => kind,
            Some(_) => FailureKind::Safety,
        };
        let failed = match of_the_case {
            Some(failed) => Failed { message: format!("{}; {message}", failed.message), ..failed },
            None => Failed::new(message),
        };
        Failed { kind, second_grant: None, ..failed }.with_history(&history.about(&found.name))
    }

    /// The same, with the end of a history for a person to look at.
    #[must_use]
    pub(crate) fn with_history(mut self, history: &History) -> Self {
        self.history.get_or_insert_with(|| excerpt(history, LINES_SHOWN));
        if self.names.is_empty() {
            for name in
                history.operations.iter().rev().take(LINES_SHOWN).map(|operation| &operation.invoke.name)
            {
                if self.names.len() < NAMES_SHOWN && !self.names.contains(name) {
                    self.names.push(name.clone());
                }
            }
        }
        self
    }

    /// The message, followed by the case's `rule`, the names involved and the end of the history.
    pub(crate) fn explained(&self, rule: Option<&str>) -> String {
        let mut lines = vec![format!("{} ({}:{})", self.message, self.at.file(), self.at.line())];
        lines.extend(rule.map(rule_line));
        lines.extend(self.names.iter().map(|name| format!("  name: {name:?}")));
        lines.extend(self.history.clone());
        lines.join("\n")
    }
}

/// How a failure shows its case's rule.
pub(crate) fn rule_line(rule: &str) -> String {
    format!("  rule: {rule}")
}

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.explained(None))
    }
}

leasehold_core::debug_as_display!(Failed);

impl<E: Error> From<E> for Failed {
    #[track_caller]
    fn from(error: E) -> Self {
        Failed::unexpected("success", &error)
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::{Effect, Token};

    use super::FailureKind::{Availability, Safety, Timing};
    use super::*;
    use crate::checker::Property;

    #[test]
    fn only_timeouts_and_passed_deadlines_are_timing() {
        let backend = |kind| BackendError::new(kind, Effect::None, "test", "acquire", "no");
        let over = |cause| LeaseOver {
            name: LeaseName::new("n").expect("legal"),
            token: Token::new(1).expect("legal"),
            state: LeaseState::Lost(cause),
        };
        let kinds: [(Failed, _); 17] = [
            (StepError::Backend(backend(ErrorKind::Timeout)).into(), Timing),
            (MigrationError::Store(backend(ErrorKind::Timeout)).into(), Timing),
            (io::Error::from(io::ErrorKind::TimedOut).into(), Timing),
            (std::sync::PoisonError::new(&String::new()).into(), Safety),
            (backend(ErrorKind::Timeout).into(), Timing),
            (AcquireError::Backend(backend(ErrorKind::Timeout)).into(), Timing),
            (over(LostCause::Expired).into(), Timing),
            (RenewError::Over(over(LostCause::Expired)).into(), Timing),
            (backend(ErrorKind::Unavailable).into(), Availability),
            (LockError::Backend(backend(ErrorKind::Unavailable)).into(), Availability),
            (
                backend(ErrorKind::Unavailable).with_source(io::Error::from(io::ErrorKind::TimedOut)).into(),
                Timing,
            ),
            (backend(ErrorKind::Corrupt).into(), Safety),
            (AcquireError::Backend(backend(ErrorKind::TokenRegression)).into(), Safety),
            (over(LostCause::ExpiredInStore).into(), Safety),
            (over(LostCause::SessionEnded).into(), Safety),
            (fmt::Error.into(), Safety),
            (Failed::new("too late"), Safety),
        ];
        for (failed, kind) in kinds {
            assert_eq!(failed.kind(), kind, "{failed}");
        }
    }

    #[test]
    fn a_missed_bound_in_the_history_is_timing_unless_the_case_found_worse() {
        let kind = |property, of_the_case| {
            let found = Violation { property, name: "n".to_owned(), what: String::new() };
            Failed::violation(&found, &History::default(), of_the_case).kind()
        };
        assert_eq!(kind(Property::H9, None), Timing);
        assert_eq!(kind(Property::H9, Some(Failed::timing("late"))), Timing);
        assert_eq!(kind(Property::H9, Some(Failed::new("wrong"))), Safety);
        assert_eq!(kind(Property::H4, Some(Failed::timing("late"))), Safety);
        let unavailable = || Some(Failed::new("down").of_kind(Availability));
        assert_eq!(kind(Property::H9, unavailable()), Availability);
        assert_eq!(kind(Property::H4, unavailable()), Safety);
    }
}
