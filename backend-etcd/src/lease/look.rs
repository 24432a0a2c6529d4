//! Looks at a name, which change nothing.

use std::time::Duration;

use etcd_client::LeaseTimeToLiveOptions;
use leasehold_backend_common::call::Call;
use leasehold_core::{BackendError, Inspection, LeaseName, Mode};

use crate::core::{Found, Store};
use crate::error::{Does, Failure};
use crate::lease::release::KEEP_MAX;

impl Store {
    /// The name as the servers hold it now.
    pub(crate) async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        const OP: &str = "inspect";
        self.link.refuse_closed(OP)?;
        let call = self.link.begin(OP);
        let sight = self.sight(name, None, Mode::Exclusive, call).await?;
        let mut inspection = match sight.holder {
            Some(found) => {
                let left = self.left(found.lease, call).await?;
                shown(name.clone(), &found, left)
            }
            None => Inspection::free(name.clone()),
        };
        inspection.waiting = Some(sight.waiting);
        self.show_readers(&mut inspection, true).await?;
        Ok(inspection)
    }

    /// How long an etcd lease lives at most unless it is renewed; none for a key without one.
    pub(crate) async fn left(&self, lease: i64, call: Call<'_>) -> Result<Option<Duration>, BackendError> {
        if lease == 0 {
            return Ok(None);
        }
        let look = self.link.call(Does::Read, call, |client| {
            let mut leases = client.lease_client();
            async move { leases.time_to_live(lease, Some(LeaseTimeToLiveOptions::new())).await }
        });
        match look.await {
            // The servers cut off what is below a second, and tell -1 of a lease that is over.
            Ok(seen) => {
                let left = u64::try_from(seen.ttl()).map_or(0, |left| left.saturating_add(1));
                let granted = u64::try_from(seen.granted_ttl()).unwrap_or(0);
                Ok(Some(Duration::from_secs(left.min(granted))))
            }
            Err(Failure::LeaseGone) => Ok(Some(Duration::ZERO)),
            Err(failure) => Err(failure.into_error(call.op())),
        }
    }
}

/// A record as a person sees it.
pub(crate) fn shown(name: LeaseName, found: &Found, left: Option<Duration>) -> Inspection {
    let mut inspection = Inspection::free(name);
    inspection.token_floor = Some(found.token);
    // A key without a lease was put there by hand: it stays.
    let left = left.unwrap_or(KEEP_MAX);
    inspection.holders.extend(found.view().map(|mut view| {
        view.remaining = Some(left);
        view
    }));
    inspection.free_in = Some(left);
    inspection
}
