//! A lower bound for the epoch that the client keeps, so that it outlives the store's data.

use std::sync::Arc;

use async_trait::async_trait;

use super::floor::acquire_above;
use super::seal::is_sealed;
use crate::{
    AcquireRequest, Attempt, BackendError, ErrorKind, Facets, Inspection, LeaseBackend, LeaseName, Mode,
    Profile, ReleaseRequest, Released, RenewAnswer, Renewal, Token, Waiter,
};

/// `store`, granting no token below `epoch`. For the parts of a quorum or a migration; clients use
/// [`safeguard`](super::safeguard), which lists the errors.
pub async fn with_min_epoch(
    epoch: u64,
    store: Arc<dyn LeaseBackend>,
) -> Result<Arc<dyn LeaseBackend>, BackendError> {
    if epoch > Token::EPOCH_MAX {
        store.close().await;
        let message = "min_epoch is a number from 0 to 2047, as printed by `leasehold epoch raise` or `leasehold migrate finish`";
        // why: nothing was sent.
        return Err(BackendError::refusal(
            ErrorKind::ConfigInvalid,
            store.profile().name,
            "connect",
            message,
        ));
    }
    let Ok(floor) = Token::from_parts(epoch, 0) else { return Ok(store) };
    match is_sealed(&*store).await {
        // A floor above the seal would reopen the store.
        Ok(true) => Ok(store),
        Err(e) if e.is_retryable() => {
            store.close().await;
            Err(e)
        }
        // A login with permissions for leases only cannot read the record.
        Ok(false) | Err(_) => Ok(Arc::new(MinEpoch { store, floor })),
    }
}

/// Sends the floor with every request, so it holds even if the store loses its data while a client is connected.
#[derive(Debug)]
struct MinEpoch {
    store: Arc<dyn LeaseBackend>,
    floor: Token,
}

impl MinEpoch {
    fn with_floor(&self, request: &AcquireRequest) -> AcquireRequest {
        let mut request = request.clone();
        // A quorum recognises a node that lost its data by the epoch of its grants.
        if !request.unaided {
            request.token_floor = request.token_floor.max(Some(self.floor));
        }
        request
    }
}

#[async_trait]
impl LeaseBackend for MinEpoch {
    fn profile(&self) -> &Profile {
        self.store.profile()
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        if request.mode == Mode::Shared {
            // Readers that a migration has carried here keep a token of the earlier epoch.
            return acquire_above(&*self.store, request, Some(self.floor)).await;
        }
        self.store.acquire(&self.with_floor(request)).await
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        self.store.renew(renewals).await
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.store.release(request).await
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.store.inspect(name).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.store.waiter(&self.with_floor(request)).await
    }

    fn facets(&self) -> Facets<'_> {
        self.store.facets()
    }

    async fn close(&self) {
        self.store.close().await;
    }
}
