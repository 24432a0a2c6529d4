//! Keep-alives through `etcd grpc-proxy`.
//!
//! The proxy does not forward a keep-alive. While a stream is open it renews the lease on a schedule of its own (within half
//! a second at first, then every third of the ttl), and answers with the next reply that it receives. That reply may belong
//! to a request from before ours, so it cannot date a deadline (I3).
//!
//! So a keep-alive is only a trigger, on a stream that is closed at once. The evidence is a `LeaseTimeToLive` request, which
//! the proxy does forward. Reads need no care: it caches only serializable ones, and this backend sends none.

use std::sync::Arc;
use std::time::Duration;

use leasehold_backend_common::call::Call;
use leasehold_core::{BootTime, ErrorKind};

use crate::conn::link::{Link, finish};
use crate::error::{Does, ERRORS, Failure};

/// The proxy's half second, and as much again for the servers.
const TRIGGER_WITHIN: Duration = Duration::from_secs(1);
/// The trigger's delay and the evidence's whole seconds leave too little of a shorter ttl.
const TTL_MIN: Duration = Duration::from_secs(6);

/// Whether a lease of this ttl can be kept alive through a proxy. If not, its keys move to a new lease with each renewal.
pub(crate) fn can_keep_alive(link: &Link, granted: Duration) -> bool {
    granted >= TTL_MIN && link.config.op_timeout > TRIGGER_WITHIN
}

/// What the leader said of a lease after it was renewed.
pub(crate) struct Evidence {
    /// The boot clock before the request.
    pub(crate) asked: BootTime,
    /// The countdown started at this time or later.
    pub(crate) anchor: BootTime,
    pub(crate) term: u64,
}

/// Has the proxy renew a lease, and asks the leader how long it has left.
pub(crate) async fn keep_alive(
    link: &Arc<Link>,
    (id, granted): (i64, Duration),
    call: Call<'_>,
) -> Result<Evidence, Failure> {
    let is_triggered = trigger(link, id, call).await;
    // Also without an answer to the trigger: this call notices a lease that is gone, and a connection that is dead.
    let asked = link.now();
    let answer = link.call(Does::Read, call, |client| {
        let mut leases = client.lease_client();
        async move { leases.time_to_live(id, None).await }
    });
    let answer = answer.await?;
    let left = Duration::from_secs(u64::try_from(answer.ttl()).map_err(|_| Failure::LeaseGone)?);
    // The leader rounds down. A member that has just lost its leadership reports more than the ttl.
    let Some(anchor) = granted.checked_sub(left).filter(|_| is_triggered).map(|age| asked - age) else {
        let message = "the gRPC proxy did not renew the lease in time; retry it";
        return Err(ERRORS.refused(call.op(), ErrorKind::Unavailable, message).into());
    };
    Ok(Evidence { asked, anchor, term: answer.header().map_or(0, |header| header.raft_term()) })
}

/// Not by [`Link::call`], which would take the proxy's delay for a silent member.
async fn trigger(link: &Link, id: i64, call: Call<'_>) -> bool {
    let Some(mut leases) = link.members.current().map(|conn| conn.client.lease_client()) else {
        return false;
    };
    link.count();
    let until = call.first_deadline().min(link.now() + TRIGGER_WITHIN);
    let Some(Ok((keeper, answers))) = link.context.timeout_at(until, leases.keep_alive(id)).await else {
        return false;
    };
    // An open stream would make the proxy renew the lease for a holder that is frozen.
    finish(link, keeper, answers);
    true
}
