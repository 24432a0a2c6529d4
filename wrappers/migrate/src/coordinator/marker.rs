//! The lease that marks the target of an unfinished migration, on stores whose leases can last long enough.

use std::time::Duration;

use leasehold_core::backend::guard::{is_unfinished_target, marker_name};
use leasehold_core::backend::{
    AcquireRequest, BackendContext, Expiry, LeaseBackend, OwnerId, ReleaseRequest, TokenSource,
};
use leasehold_core::{BackendError, ErrorKind, HolderInfo};

const MARKER_TTL: Duration = Duration::from_secs(365 * 24 * 3600);
/// The same for all coordinators, so that any of them can release the marker.
const MARKER_OWNER: OwnerId = OwnerId::from_bytes(*b"migration-target");

/// Acquires or releases the marker, as the target's record requires.
pub(super) async fn update_marker(
    target: &dyn LeaseBackend,
    context: &BackendContext,
) -> Result<(), BackendError> {
    let profile = target.profile();
    if profile.expiry != Expiry::Ttl || profile.token != TokenSource::Value || profile.ttl_max < MARKER_TTL {
        return Ok(());
    }
    let mut written = None;
    // Until the record is unchanged after the write: another coordinator may have overtaken this one.
    loop {
        let wanted = is_unfinished_target(target).await?;
        if written.replace(wanted) == Some(wanted) {
            return Ok(());
        }
        let mut request = AcquireRequest::new(marker_name(), MARKER_OWNER, MARKER_TTL, context.now());
        request.holder_info = HolderInfo::new("unfinished migration", [("", ""); 0]).unwrap_or_default();
        if !wanted {
            target.release(&ReleaseRequest::new(request.claim(), context.now())).await?;
        } else if let Err(e) = target.acquire(&request).await
            // A sealed store refuses all clients anyway.
            && e.kind() != ErrorKind::TokenRegression
        {
            return Err(e);
        }
    }
}
