//! Semaphores: [`limit`](super::limit) exclusive leases, of which a holder takes any.
//!
//! A caller assumes that the stored limit is its own. Every attempt states that assumption, and the store refuses the attempt
//! if it is wrong. Only then is the limit read.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;

use super::Error;
use super::limit::LimitRecord;
use crate::engine::acquire::Waiting;
use crate::engine::modes::{Limits, Route};
use crate::kit::limit::{Caller, Limit};
use crate::types::sync::MutexExt;
use crate::{AcquireError, BackendError, Contention, ErrorKind, Lease, LeaseName, Permits, Settings};

/// The limit that one caller acts on.
struct Known {
    record: LimitRecord,
    caller: Caller,
    state: Mutex<State>,
}

struct State {
    limit: Limit,
    stored: Arc<[u8]>,
    was_read: bool,
    /// Why the caller cannot use the stored limit.
    mismatch: Option<Error>,
}

#[async_trait]
impl Limits for Known {
    fn terms(&self) -> (Permits, Arc<[u8]>) {
        let state = self.state.locked();
        (state.limit.terms(self.caller), Arc::clone(&state.stored))
    }

    async fn revise(&self, is_arriving: bool) -> Result<bool, BackendError> {
        let is_arriving = is_arriving && !self.state.locked().was_read;
        match self.record.settle(Caller { is_arriving, ..self.caller }).await {
            Ok((limit, stored)) => {
                *self.state.locked() = State { limit, stored: stored.into(), was_read: true, mismatch: None };
                Ok(true)
            }
            Err(Error::Backend(error)) => Err(error),
            Err(error) => {
                self.state.locked().mismatch = Some(error);
                Ok(false)
            }
        }
    }
}

pub(super) async fn acquire(
    waiting: &mut Waiting<'_>,
    name: &LeaseName,
    settings: &Settings,
    caller: Caller,
) -> Result<Lease, Error> {
    let (record, limit) = (LimitRecord::new(waiting.client, name)?, Limit::plain(caller.limit));
    let state = Mutex::new(State { limit, stored: limit.encoded().into(), was_read: false, mismatch: None });
    let (semaphore, known) = (record.semaphore.clone(), Arc::new(Known { record, caller, state }));
    let client = waiting.client;
    let outer = waiting.enclosing(|cell| cell.permits() > 0 && cell.name.given() == *name).await;
    let held: u32 = outer.iter().map(|lease| lease.cell.permits()).sum();
    let route = |is_emulated| {
        let limits = Arc::clone(&known) as _;
        let mut route =
            Route::permits(client, semaphore.clone(), settings, caller.limit, limits, is_emulated);
        if held > 0 {
            route.deadlock = Some(Box::new(move |seen| needs_outer_permits(caller, held, seen)));
        }
        route
    };
    let is_native = client.backend().facets().grants_permits;
    let acquired = match waiting.through(route(!is_native), name, settings).await {
        // A wrapper that is older than the mode can pass on its store's facets, and still refuse the request.
        Err(AcquireError::Backend(error)) if is_native && error.kind() == ErrorKind::Unsupported => {
            waiting.through(route(true), name, settings).await
        }
        acquired => acquired,
    };
    let (limit, mismatch) = {
        let mut state = known.state.locked();
        (state.limit, state.mismatch.take())
    };
    let lease = acquired.map_err(|error| mismatch.unwrap_or_else(|| error.into()))?;
    known.record.forget_higher_limit(limit).await;
    Ok(lease)
}

/// Whether the caller, or a waiter ahead of it, needs some of the `held` permits under which the caller runs.
fn needs_outer_permits(caller: Caller, held: u32, seen: &Contention) -> bool {
    // A limit that an operator has lowered can rise again.
    let limit = seen.limit.unwrap_or(0).max(caller.limit);
    // A limit below `permits` stops a waiter whatever the caller holds.
    let needs_held = |permits: u32| (1..=limit).contains(&permits) && permits + held > limit;
    needs_held(caller.permits) || needs_held(seen.largest_ahead)
}
