//! Lease events, emitted through `tracing` with stable names.
//!
//! Filter by target and message; both are part of the public interface. The fields are `lease`, `token`,
//! `owner` (an eight-digit fingerprint, never the ID), `backend`, and those in the table.
//!
//! | target | level | message | additional fields |
//! |---|---|---|---|
//! | `leasehold::client` | span, DEBUG | `leasehold.acquire` | covers the whole call, whatever its outcome and whether or not it waits |
//! | `leasehold::client` | INFO | `granted` | `valid_ms`; `shared`, only for a read lock |
//! | `leasehold::client` | DEBUG | `held by another` | `holder_token`, `remaining_ms` |
//! | `leasehold::client` | WARN | `store does not answer` | `error`, `retry_in_ms` |
//! | `leasehold::client` | WARN | `recovery delay` | `error`, `remaining_ms`: the server may have forgotten leases, so acquires wait; no `lease`, `token` or `owner` |
//! | `leasehold::client` | WARN | `token regression` | `seen` |
//! | `leasehold::client` | INFO | `released` | `outcome` |
//! | `leasehold::client` | WARN | `release goes on` | `error`: retried in the background |
//! | `leasehold::client` | WARN | `waiting for a write` | `write`, a [word](crate::WriteKind::word), `waited_ms` and the last `error`: a flush or a shutdown has waited for 3 s; no `token` or `owner` |
//! | `leasehold::client` | WARN | `write not finished` | as above: a shutdown has given it up |
//! | `leasehold::client` | WARN, or INFO if the leader resigned | `term ended` | `cause`, a word, and `detail`, a sentence; from `Election::run`, no `owner` |
//! | `leasehold::client` | WARN | `doubtful period` | `detail`: a [`PeriodWarning`](crate::PeriodWarning); no `token`, `owner` or `backend` |
//! | `leasehold::client` | DEBUG | `clean-up step failed` | `error`: unused records stay until a later step; no `lease`, `token` or `owner` |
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

use tracing::{info, warn};

const BACKEND: &str = "leasehold::backend";
const CLIENT: &str = "leasehold::client";

pub(crate) fn ms(d: Duration) -> u64 {
    u64::try_from(d.as_millis()).unwrap_or(u64::MAX)
}

/// Reports that a backend has reconnected. `what` briefly names the connection (`the session`,
/// `the listener`), without addresses or secrets. A backend must not hold one of its locks when it calls
/// this.
pub fn reconnected(backend: &'static str, what: &str) {
    info!(target: BACKEND, backend, what, "reconnected");
}

pub(crate) fn clean_up_failed(backend: &'static str, error: &crate::BackendError) {
    tracing::debug!(target: CLIENT, backend, %error, "clean-up step failed");
}

pub(crate) fn recovering(backend: &'static str, error: &crate::BackendError) {
    let remaining_ms = ms(error.recovers_in().unwrap_or_default());
    warn!(target: CLIENT, backend, %error, remaining_ms, "recovery delay");
}
