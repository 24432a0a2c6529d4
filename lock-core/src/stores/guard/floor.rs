//! A token floor that binds a reader who gets a new token, and does not keep one from joining others.

use crate::{AcquireRequest, Attempt, BackendError, Contention, ErrorKind, LeaseBackend, Mode, Token};

/// Acquires with a token above `floor`, or joins readers whose token is only above the request's own floor.
pub async fn acquire_above(
    store: &dyn LeaseBackend,
    request: &AcquireRequest,
    floor: Option<Token>,
) -> Result<Attempt, BackendError> {
    let is_only_obstacle = |seen: &Contention| {
        let readers = seen.holder.as_ref().filter(|holder| holder.is_shared).map(|holder| holder.token);
        request.mode == Mode::Shared
            && !seen.is_behind_writer
            && request.token_floor < readers
            && readers <= floor
    };
    let bound = AcquireRequest { token_floor: request.token_floor.max(floor), ..request.clone() };
    let seen = match store.acquire(&bound).await? {
        Attempt::Held(seen) if is_only_obstacle(&seen) => seen,
        attempt => return Ok(attempt),
    };
    // Those readers may leave before the next request, so the store has to keep the floor.
    let Some((admin, floor)) = store.facets().admin.zip(floor) else { return Ok(Attempt::Held(seen)) };
    match admin.raise_floor(Some(&request.name), floor).await {
        Ok(()) => store.acquire(request).await,
        Err(e) if e.kind() == ErrorKind::PermissionDenied => Ok(Attempt::Held(seen)),
        Err(e) => Err(e),
    }
}
