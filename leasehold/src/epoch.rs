//! Epochs that outlive a store's data: the URL parameter `min_epoch`, and raising the epoch above a known token.
//!
//! A store's epoch is part of its data, so a restore or a data loss lowers it. The clock restores only a token's low bits.

use std::sync::Arc;

use leasehold_core::migrate::is_sealed;
use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Effect, ErrorKind, Facets, Inspection, LeaseBackend, LeaseName,
    Profile, ReleaseRequest, Released, RenewAnswer, Renewal, Token, Waiter, async_trait,
};

use crate::{StoreUrl, UrlError};

/// The parameter, which every store takes.
pub(crate) const PARAM: &str = "min_epoch";

impl StoreUrl {
    /// The `min_epoch` parameter, or 0 if it is absent. No token is granted in an earlier epoch.
    ///
    /// # Errors
    /// [`UrlError::Shape`] if the value is not a valid epoch.
    pub fn min_epoch(&self) -> Result<u64, UrlError> {
        let epoch = self.param(PARAM).map_or(Some(0), |text| text.parse().ok());
        epoch.filter(|epoch| *epoch <= Token::EPOCH_MAX).ok_or(UrlError::Shape(
            "min_epoch is a number from 0 to 2047, as printed by `leasehold epoch raise` or `leasehold migrate finish`",
        ))
    }
}

/// Raises the store's epoch above every token that it remembers, and above `above`. Returns the new epoch.
///
/// After a restore, pass the highest token that any resource has seen.
///
/// # Errors
/// [`ErrorKind::ConfigInvalid`] if a migration has sealed the store, which a later epoch would reopen;
/// [`ErrorKind::TokenRegression`] if no epoch is left; otherwise as
/// [`LeaseAdmin::raise_epoch`](crate::LeaseAdmin::raise_epoch).
///
/// # Cancel safety
/// If the future is dropped, the epoch may have been raised, but not far enough: retry the call.
pub async fn raise_epoch(store: &dyn LeaseBackend, above: Option<Token>) -> Result<u64, BackendError> {
    // why: used before anything is written.
    let refused =
        |kind, message| BackendError::new(kind, Effect::None, store.profile().name, "raise_epoch", message);
    let admin = store
        .facets()
        .admin
        .ok_or_else(|| refused(ErrorKind::Unsupported, "this store has no admin operations"))?;
    let least = Token::from_parts(above.map_or(0, Token::epoch) + 1, 0).map_err(|_| {
        refused(ErrorKind::TokenRegression, "that token is in the last epoch; nothing was changed")
    })?;
    if is_sealed(store).await? {
        return Err(refused(
            ErrorKind::ConfigInvalid,
            "a migration has sealed this store, and a new epoch would reopen it; nothing was changed. Finish the migration and use its target, or migrate back",
        ));
    }
    let epoch = admin.raise_epoch().await?;
    if epoch < least.epoch() {
        admin.raise_floor(None, least).await.map_err(BackendError::with_unknown_effect)?;
    }
    Ok(epoch.max(least.epoch()))
}

/// `store`, granting no token below `epoch`.
pub(crate) async fn at_least(
    epoch: u64,
    store: Arc<dyn LeaseBackend>,
) -> Result<Arc<dyn LeaseBackend>, BackendError> {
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
