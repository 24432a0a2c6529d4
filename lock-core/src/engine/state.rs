//! The states of a held lease, and the error of a lease that is over.

use crate::{BootTime, LeaseName, LostCause, Token};
use std::fmt;
use std::time::Duration;

/// The state of an acquired lease.
///
/// ```text
/// Held ⇄ NearLimit ⇄ AtRisk ──► Lost(cause)
///   └─────────┴──────────┴────► Ended(released | max_hold | deadline | no_progress)
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LeaseState {
    /// Held, and its renewals are on time.
    Held,
    /// Held, with a fifth of its time left before one of the holder's own limits ends it. Renewals do not
    /// extend the limit.
    NearLimit {
        /// When it ends.
        ends_at: BootTime,
        /// The limit that ends it.
        limit: EndReason,
    },
    /// Still held, but a renewal failed or is late: it is lost in `remaining` unless one succeeds.
    AtRisk {
        /// The time that was left when this state was published.
        remaining: Duration,
    },
    /// Ended against the holder's will.
    Lost(LostCause),
    /// Ended by the holder or by its settings.
    Ended(EndReason),
}

/// Why a lease ended without being lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EndReason {
    /// The holder released it.
    Released,
    /// It reached its `max_hold`.
    MaxHold,
    /// It reached its business deadline.
    Deadline,
    /// The holder reported no progress within the configured interval.
    NoProgress,
}

impl EndReason {
    /// The limit, for the end of a sentence.
    fn noun(self) -> &'static str {
        match self {
            EndReason::MaxHold => "maximum hold",
            EndReason::Deadline => "deadline",
            EndReason::Released | EndReason::NoProgress => "end",
        }
    }
}

impl LeaseState {
    /// Whether the lease has ended.
    pub fn is_over(&self) -> bool {
        matches!(self, LeaseState::Lost(_) | LeaseState::Ended(_))
    }

    /// Whether the holder must stop: the lease has ended for a reason other than its own release.
    pub fn is_loss(&self) -> bool {
        self.is_over() && *self != LeaseState::Ended(EndReason::Released)
    }

    /// Whether the lease ended by the holder's own clock, so that it was valid until then. After any other loss, the store
    /// may have dropped the grant earlier.
    pub fn has_run_out(&self) -> bool {
        self.is_loss()
            && matches!(
                self,
                LeaseState::Ended(_) | LeaseState::Lost(LostCause::Expired | LostCause::Paused { .. })
            )
    }

    /// A short, stable identifier for metrics and JSON.
    pub fn word(&self) -> &'static str {
        match self {
            LeaseState::Held => "held",
            LeaseState::NearLimit { .. } => "near_limit",
            LeaseState::AtRisk { .. } => "at_risk",
            LeaseState::Lost(cause) => cause.word(),
            LeaseState::Ended(EndReason::Released) => "released",
            LeaseState::Ended(EndReason::MaxHold) => "max_hold",
            LeaseState::Ended(EndReason::Deadline) => "deadline",
            LeaseState::Ended(EndReason::NoProgress) => "no_progress",
        }
    }
}

impl fmt::Display for LeaseState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LeaseState::Held => f.write_str("held"),
            LeaseState::NearLimit { limit, .. } => {
                write!(f, "held, but its {} is near", limit.noun())
            }
            LeaseState::AtRisk { remaining } => {
                write!(f, "at risk: lost in {remaining:?} unless a renewal succeeds")
            }
            LeaseState::Lost(cause) => write!(f, "lost: {cause}"),
            LeaseState::Ended(EndReason::Released) => f.write_str("released"),
            LeaseState::Ended(EndReason::MaxHold) => f.write_str("ended: it reached its maximum hold"),
            LeaseState::Ended(EndReason::Deadline) => f.write_str("ended: it reached its deadline"),
            LeaseState::Ended(EndReason::NoProgress) => {
                f.write_str("ended: its holder reported no progress for too long")
            }
        }
    }
}

/// The lease has ended. Stop the work that it protects.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the lease {name:?} (token {token}) has ended ({state}): stop the work it protects; another holder may \
     have started"
)]
pub struct LeaseOver {
    /// Its name.
    pub name: LeaseName,
    /// Its token, which the resource rejects once it has seen a newer one.
    pub token: Token,
    /// How it ended.
    pub state: LeaseState,
}

crate::debug_as_display!(LeaseOver);
