//! The events of the client and the watchdog. [`crate::events`] documents them.

use std::time::Duration;

use tracing::field::display;
use tracing::{Level, Span, debug, event_enabled, info, span, trace, warn};

use crate::engine::cell::LeaseCell;
use crate::kit::events::ms;
use crate::metrics::Meters;
use crate::{
    BackendError, Contention, LeaseName, LeaseOver, LeaseState, OwnerId, PendingWrite, Released, Token,
};

const CLIENT: &str = "leasehold::client";
const WATCHDOG: &str = "leasehold::watchdog";

/// Around a whole acquire. Inlined like the events of each grant and release: without a subscriber the calls would
/// cost more than their checks (`cargo xtask overhead`).
#[inline(always)]
pub(crate) fn acquire_span(backend: &'static str, name: &LeaseName) -> Span {
    span!(target: CLIENT, Level::DEBUG, "leasehold.acquire", lease = name.as_str(), backend)
}

#[inline(always)]
pub(crate) fn granted(cell: &LeaseCell, valid: Duration) {
    info!(
        target: CLIENT,
        lease = cell.name.as_str(),
        token = cell.token.get(),
        owner = display(cell.owner.lazy_fingerprint()),
        backend = cell.backend,
        valid_ms = ms(valid),
        shared = cell.is_shared.then_some(true),
        "granted"
    );
}

pub(crate) fn held(backend: &'static str, name: &LeaseName, seen: &Contention) {
    debug!(
        target: CLIENT,
        lease = name.as_str(),
        backend,
        holder_token = seen.holder.as_ref().map(|holder| holder.token.get()),
        remaining_ms = seen.remaining.map(ms),
        "held by another"
    );
}

pub(crate) fn no_answer(backend: &'static str, name: &LeaseName, error: &BackendError, retry_in: Duration) {
    warn!(
        target: CLIENT,
        lease = name.as_str(),
        backend,
        %error,
        retry_in_ms = ms(retry_in),
        "store does not answer"
    );
}

pub(crate) fn regression(backend: &'static str, name: &LeaseName, granted: Token, seen: Token) {
    warn!(
        target: CLIENT,
        lease = name.as_str(),
        token = granted.get(),
        backend,
        seen = seen.get(),
        "token regression"
    );
}

#[inline(always)]
pub(crate) fn released(cell: &LeaseCell, result: &Result<Released, BackendError>) {
    let (lease, token, backend) = (cell.name.as_str(), cell.token.get(), cell.backend);
    let owner = || display(cell.owner.lazy_fingerprint());
    match result {
        Ok(outcome) => {
            info!(target: CLIENT, lease, token, owner = owner(), backend, outcome = word(outcome), "released");
        }
        Err(error) => {
            warn!(target: CLIENT, lease, token, owner = owner(), backend, %error, "release goes on");
        }
    }
}

/// The end of a detached lease, which another process may have acquired.
pub(crate) fn released_by_token(backend: &'static str, name: &LeaseName, holder: &crate::HolderView) {
    let (lease, token, owner) = (name.as_str(), holder.token.get(), display(&holder.fingerprint));
    info!(target: CLIENT, lease, token, owner, backend, outcome = word(&Released::Released), "released");
}

pub(crate) fn awaited(backend: &'static str, write: &PendingWrite) {
    pending(backend, write, "waiting for a write");
}

pub(crate) fn unfinished(backend: &'static str, write: &PendingWrite) {
    pending(backend, write, "write not finished");
}

fn pending(backend: &'static str, write: &PendingWrite, message: &str) {
    warn!(
        target: CLIENT,
        lease = write.name.as_str(),
        backend,
        write = write.kind.word(),
        waited_ms = ms(write.waited),
        error = write.error.as_ref().map(display),
        "{message}"
    );
}

/// A periodic job may have been meant for another period.
pub(crate) fn doubtful_period(name: &LeaseName, detail: &str) {
    warn!(target: CLIENT, lease = name.as_str(), detail, "doubtful period");
}

/// `over` is none if the leader's work returned.
pub(crate) fn term_ended(backend: &'static str, name: &LeaseName, token: Token, over: Option<&LeaseOver>) {
    let (lease, token) = (name.as_str(), token.get());
    match over.map(|over| &over.state) {
        Some(state) => {
            warn!(target: CLIENT, lease, token, backend, cause = state.word(), detail = %state, "term ended");
        }
        None => info!(target: CLIENT, lease, token, backend, cause = "resigned", "term ended"),
    }
}

/// What became of one renewal, kept until its deadline has moved.
pub(crate) enum RenewalOutcome {
    Done,
    Failed(BackendError),
}

impl RenewalOutcome {
    /// None where nobody would hear of it.
    pub(crate) fn of(answer: &Result<crate::RenewAnswer, BackendError>) -> Option<Self> {
        match answer {
            Ok(crate::RenewAnswer::Renewed { .. }) => {
                event_enabled!(target: WATCHDOG, Level::TRACE).then_some(RenewalOutcome::Done)
            }
            // Told as the loss that it is.
            Ok(_) => None,
            Err(error) => Some(RenewalOutcome::Failed(error.clone())),
        }
    }

    pub(crate) fn tell(self, cell: &LeaseCell, remaining: Duration) {
        let (lease, token, backend) = (cell.name.as_str(), cell.token.get(), cell.backend);
        let owner = || display(cell.owner.lazy_fingerprint());
        match self {
            RenewalOutcome::Done => {
                trace!(target: WATCHDOG, lease, token, owner = owner(), backend, "renewed")
            }
            RenewalOutcome::Failed(error) => {
                let remaining_ms = ms(remaining);
                warn!(
                    target: WATCHDOG,
                    lease,
                    token,
                    owner = owner(),
                    backend,
                    %error,
                    remaining_ms,
                    "renewal failed"
                );
            }
        }
    }
}

/// A state that a lease came to by itself.
pub(crate) fn state(cell: &LeaseCell, state: &LeaseState) {
    if state.is_over()
        && !cell.name.is_reserved()
        && let Some(meters) = Meters::of(cell.backend)
    {
        meters.over(state);
        meters.held(cell.held_for());
    }
    let (lease, token, backend) = (cell.name.as_str(), cell.token.get(), cell.backend);
    let owner = || display(cell.owner.lazy_fingerprint());
    match state {
        LeaseState::Lost(cause) => {
            tracing::error!(
                target: WATCHDOG,
                lease,
                token,
                owner = owner(),
                backend,
                cause = cause.word(),
                detail = %cause,
                "lost"
            );
        }
        LeaseState::Ended(_) => {
            info!(target: WATCHDOG, lease, token, owner = owner(), backend, reason = state.word(), "ended");
        }
        LeaseState::AtRisk { remaining } => {
            let remaining_ms = ms(*remaining);
            warn!(target: WATCHDOG, lease, token, owner = owner(), backend, remaining_ms, "at risk");
        }
        LeaseState::NearLimit { limit, .. } => {
            let reason = LeaseState::Ended(*limit).word();
            warn!(target: WATCHDOG, lease, token, owner = owner(), backend, reason, "near limit");
        }
        LeaseState::Held => {}
    }
}

/// A renewal of this lease that fails leaves no time for another one.
pub(crate) fn slow(cell: &LeaseCell, plan: &crate::Plan) {
    warn!(
        target: WATCHDOG,
        lease = cell.name.as_str(),
        token = cell.token.get(),
        owner = display(cell.owner.lazy_fingerprint()),
        backend = cell.backend,
        round_trip_ms = ms(plan.round_trip),
        ttl_ms = ms(cell.believed()),
        "store is slow"
    );
}

/// Blocking work under a lease that is over: nobody can stop it but itself.
pub(crate) fn work_goes_on(cell: &LeaseCell) {
    warn!(
        target: WATCHDOG,
        lease = cell.name.as_str(),
        token = cell.token.get(),
        owner = display(cell.owner.lazy_fingerprint()),
        backend = cell.backend,
        "work goes on"
    );
}

/// A grant that nobody held any more was taken back, or will run out.
pub(crate) fn cleaned_up(backend: &'static str, name: &LeaseName, owner: OwnerId, outcome: &'static str) {
    debug!(
        target: WATCHDOG,
        lease = name.as_str(),
        owner = display(owner.lazy_fingerprint()),
        backend,
        outcome,
        "cleaned up"
    );
}

/// The word for an outcome, in events.
pub(crate) fn word(outcome: &Released) -> &'static str {
    match outcome {
        Released::Released => "released",
        Released::AlreadyReleased => "already_released",
        Released::NotHeld { .. } => "not_held",
    }
}
