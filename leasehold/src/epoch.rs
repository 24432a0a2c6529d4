//! Epochs that outlive a store's data: the URL parameter `min_epoch`, and raising the epoch above a known token.
//!
//! A store's epoch is part of its data, so a restore or a data loss lowers it. The clock restores only a token's low bits.

use leasehold_core::backend::guard::is_sealed;
use leasehold_core::{BackendError, Effect, ErrorKind, LeaseBackend, Token};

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
/// After a restore, pass the highest token that any resource has seen. It returns when the epoch is durable. If the server cannot
/// make it so, new clients [need it as their `min_epoch`](crate::LeaseAdmin::volatile_epoch).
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
    admin.persist_epoch().await.map_err(BackendError::with_unknown_effect)?;
    Ok(epoch.max(least.epoch()))
}
