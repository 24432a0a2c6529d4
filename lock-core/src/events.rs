//! Lease events, emitted through `tracing` with stable names.
//!
//! Filter by target and message; both are part of the public interface. The fields are `lease`, `token`,
//! `owner` (an eight-digit fingerprint, never the ID), `backend`, and those in the table.
//!
//! | target | level | message | additional fields |
//! |---|---|---|---|
//! | `leasehold::client` | span, DEBUG | `leasehold.acquire` | covers the whole call, whatever its outcome and whether or not it waits |
//! | `leasehold::client` | INFO | `granted` | `valid_ms` |
//! | `leasehold::client` | DEBUG | `held by another` | `holder_token`, `remaining_ms` |
//! | `leasehold::client` | WARN | `store does not answer` | `error`, `retry_in_ms` |
//! | `leasehold::client` | WARN | `token regression` | `seen` |
//! | `leasehold::client` | INFO | `released` | `outcome` |
//! | `leasehold::client` | WARN | `release goes on` | `error`: retried in the background |
//! | `leasehold::client` | WARN, or INFO if the leader resigned | `term ended` | `cause`, a word, and `detail`, a sentence; from `Election::run`, no `owner` |
//! | `leasehold::backend` | INFO | `reconnected` | `what`: which connection was re-established; no `lease`, `token` or `owner` |
//! | `leasehold::quorum` | WARN | `an even number of nodes tolerates no more failures than one fewer` | `nodes`; no `lease` |
//! | `leasehold::quorum` | WARN | `node has lost its data` | `node`, counted from 1; `out_ms`: how long it does not vote; no `lease`, `token` or `owner` |
//! | `leasehold::quorum` | INFO | `node votes again` | `node`; no `lease`, `token` or `owner` |
//! | `leasehold::watchdog` | TRACE | `renewed` | |
//! | `leasehold::watchdog` | WARN | `renewal failed` | `error`, `remaining_ms` |
//! | `leasehold::watchdog` | WARN | `store is slow` | `round_trip_ms`, `ttl_ms`: there is no time to retry a failed renewal |
//! | `leasehold::watchdog` | WARN | `at risk` | `remaining_ms` |
//! | `leasehold::watchdog` | WARN | `near limit` | `reason`: the limit; a fifth of the time until then is left |
//! | `leasehold::watchdog` | WARN | `work goes on` | blocking work that did not end with its lease |
//! | `leasehold::watchdog` | ERROR | `lost` | `cause`, a word, and `detail`, a sentence |
//! | `leasehold::watchdog` | INFO | `ended` | `reason`: a limit that the holder set |
//! | `leasehold::watchdog` | DEBUG | `cleaned up` | `outcome`: an abandoned attempt or a dropped guard |
//!
//! A subscriber is application code: it may block, panic, or call back into a lease. Events are therefore
//! never emitted under an internal lock or on the clock thread. The I/O thread reports the clock thread's
//! decisions afterwards. A subscriber that blocks delays renewals, but never a loss notification.

use std::time::Duration;

use tracing::field::display;
use tracing::{Level, Span, debug, event_enabled, info, span, trace, warn};

use crate::cell::LeaseCell;
use crate::metrics::Meters;
use crate::{BackendError, Contention, LeaseName, LeaseOver, LeaseState, OwnerId, Released, Token};

const CLIENT: &str = "leasehold::client";
const BACKEND: &str = "leasehold::backend";
const QUORUM: &str = "leasehold::quorum";
const WATCHDOG: &str = "leasehold::watchdog";

fn ms(d: Duration) -> u64 {
    u64::try_from(d.as_millis()).unwrap_or(u64::MAX)
}

/// Reports that a backend has reconnected. `what` briefly names the connection (`the session`,
/// `the listener`), without addresses or secrets. A backend must not hold one of its locks when it calls
/// this.
pub fn reconnected(backend: &'static str, what: &str) {
    info!(target: BACKEND, backend, what, "reconnected");
}

pub(crate) fn forgot(backend: &'static str, node: usize, out: Duration) {
    warn!(target: QUORUM, backend, node, out_ms = ms(out), "node has lost its data");
}

pub(crate) fn even_quorum(backend: &'static str, nodes: usize) {
    warn!(target: QUORUM, backend, nodes, "an even number of nodes tolerates no more failures than one fewer");
}

pub(crate) fn votes_again(backend: &'static str, node: usize) {
    info!(target: QUORUM, backend, node, "node votes again");
}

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
