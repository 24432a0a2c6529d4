//! Forces holders out, one by one.

use std::time::Duration;

use super::holders::granted;
use crate::{
    BackendError, Declared, Effect, ForceRelease, HoldMode, Holder, HolderView, Holders, Inspection,
    LeaseClient, LeaseName, Released, Token,
};

const OP: &str = "force_release";

impl Holder {
    /// Whether this is one exclusive holder, whose token passes to readers if it downgrades its lease.
    pub(super) fn is_writer(&self) -> bool {
        self.mode == HoldMode::Exclusive && !self.is_any_with_token
    }
}

/// One forced release of several holders.
pub(crate) struct Force<'a> {
    pub(crate) client: &'a LeaseClient,
    pub(crate) by: &'a str,
    pub(crate) reason: &'a str,
    pub(crate) keep_for: Duration,
    /// Whether the store's fenced values are to reject the tokens of the ended grants.
    pub(crate) fences: bool,
}

impl LeaseClient {
    /// Ends the grants of [`holders`](LeaseClient::holders), and keeps their names until the old leases would have expired.
    /// A holder learns of the loss only at its next renewal, so an earlier grant would run concurrently with it.
    /// [Detached leases](crate::Lock::acquire_detached) are freed at once. Returns what [`LeaseClient::force_out`] returns.
    ///
    /// # Errors
    /// As [`LeaseClient::force_out`]. A retry does not shorten the time for which a name is kept.
    ///
    /// # Cancel safety
    /// As [`LeaseClient::force_out`].
    pub async fn force_release(
        &self,
        holders: &[Holder],
        by: &str,
        reason: &str,
    ) -> Result<(Released, Duration), BackendError> {
        self.force_out(holders, by, reason, self.default_keep_for(holders).await?).await
    }

    /// How long [`LeaseClient::force_release`] would keep the names of `holders`.
    ///
    /// # Errors
    /// The backend's error, or a timeout. Nothing changed.
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    pub async fn default_keep_for(&self, holders: &[Holder]) -> Result<Duration, BackendError> {
        let running: Vec<_> = holders.iter().filter(|it| !it.view.info.is_detached()).cloned().collect();
        self.until_expiry(&running).await
    }

    /// How long until the last grant of `holders` would expire. Zero on a store that cannot keep a released name.
    pub(super) async fn until_expiry(&self, holders: &[Holder]) -> Result<Duration, BackendError> {
        let profile = self.profile();
        if holders.is_empty() || profile.keep_for == Declared::No {
            return Ok(Duration::ZERO);
        }
        let is_meant = |view: &&HolderView| {
            !view.is_shared
                || holders.iter().any(|it| !it.is_reader() || it.view.fingerprint == view.fingerprint)
        };
        let left = |seen: &Inspection| {
            let own = seen.holders.iter().filter(is_meant).filter_map(|view| view.remaining).max();
            // The name may also be kept for a holder that was forced out earlier, which must not be cut short.
            let ends_all = seen.holders.iter().all(|view| is_meant(&view));
            if ends_all { own.max(seen.free_in) } else { own.or(seen.free_in) }
        };
        let is_affected = |seen: &&Inspection| {
            seen.holders.is_empty() || holders.iter().any(|it| it.is_among(std::slice::from_ref(*seen)))
        };
        let remaining = self.leases_of(holders).await?.iter().filter(is_affected).filter_map(left).max();
        Ok(remaining.unwrap_or_default().saturating_add(profile.ttl_granularity).min(profile.ttl_max))
    }

    /// The current state of the leases of `holders`.
    pub(super) async fn leases_of(&self, holders: &[Holder]) -> Result<Vec<Inspection>, BackendError> {
        let grants = holders.iter().flat_map(|holder| &holder.grants);
        let mut names: Vec<LeaseName> = grants.map(|(lease, _)| lease.clone()).collect();
        names.dedup();
        let mut leases = match &names[..] {
            [name] => vec![self.inspect(name).await?],
            names => self.inspect_many(names).await?,
        };
        leases.extend(self.moving_readers(holders).await?.into_iter().flat_map(|seen| seen.leases));
        Ok(leases)
    }

    /// Ends the grants of `holders`, and no other. Returns [`Released::Released`] if any of them still held, and how
    /// long their leases stay unavailable: `keep_for`, but zero for a reader beside others on
    /// a store whose shared mode lacks [`reader_keep_for`](crate::Profile::reader_keep_for).
    /// A writer that has [downgraded](crate::Lease::downgrade) its lease is left alone.
    ///
    /// # Errors
    /// As [`LeaseAdmin::force_release`](crate::LeaseAdmin::force_release). Some grants may have been ended.
    ///
    /// # Cancel safety
    /// If the future is dropped, some grants may have been ended.
    pub async fn force_out(
        &self,
        holders: &[Holder],
        by: &str,
        reason: &str,
        keep_for: Duration,
    ) -> Result<(Released, Duration), BackendError> {
        Force { client: self, by, reason, keep_for, fences: false }.out(holders).await
    }
}

impl Force<'_> {
    pub(crate) async fn out(&self, holders: &[Holder]) -> Result<(Released, Duration), BackendError> {
        let (mut outcome, mut kept) = (Released::AlreadyReleased, Duration::ZERO);
        for holder in holders {
            for (lease, view) in &holder.grants {
                if holder.is_writer() && self.has_readers(lease).await? {
                    if !matches!(outcome, Released::Released) {
                        outcome = Released::NotHeld { by: None };
                    }
                    continue;
                }
                // Readers that remain keep the name taken, and need their token.
                let has_peers = view.is_shared && {
                    let seen = self.client.inspect(lease).await?;
                    seen.holders.iter().any(|other| other.fingerprint != view.fingerprint)
                };
                let is_kept = !has_peers || self.client.serving_profile().reader_keep_for == Declared::Yes;
                // A migration passes it to each of its stores that can keep the name.
                let is_passed = is_kept || self.client.backend().facets().serving.is_some();
                let keep_for = if is_passed { self.keep_for } else { Duration::ZERO };
                let is_one = holder.is_reader() || holder.is_writer();
                let released = self.end(lease, view, keep_for, is_one).await?;
                if matches!(released, Released::Released) {
                    if is_kept {
                        kept = kept.max(keep_for);
                    }
                    if !has_peers {
                        self.fence(lease, view).await;
                    }
                }
                if !matches!(outcome, Released::Released) {
                    outcome = released;
                }
            }
        }
        Ok((outcome, kept))
    }

    /// After a downgrade, readers have the writer's token, which is all that a forced release compares.
    async fn has_readers(&self, name: &LeaseName) -> Result<bool, BackendError> {
        let seen = Holders::from(self.client.inspect(name).await?);
        Ok(seen.holders.iter().any(|holder| holder.mode == HoldMode::Shared))
    }

    /// `is_one`: whether readers with the same token and another fingerprint are spared.
    async fn end(
        &self,
        lease: &LeaseName,
        view: &HolderView,
        keep_for: Duration,
        is_one: bool,
    ) -> Result<Released, BackendError> {
        let message = "this store has no admin operations; nothing was released";
        let admin =
            self.client.backend().facets().admin.ok_or_else(|| self.client.unsupported(OP, message))?;
        let mut request =
            ForceRelease::new(lease.clone(), view.token, self.by, self.reason, keep_for, self.client.now());
        request.fingerprint = is_one.then(|| view.fingerprint.clone());
        self.client.bounded(OP, Effect::Unknown, admin.force_release(&request)).await
    }

    async fn fence(&self, lease: &LeaseName, view: &HolderView) {
        let values = self.client.backend().facets().fenced.filter(|_| self.fences);
        if let (Some(values), Ok(next)) = (values, Token::new(granted(view).get().saturating_add(1))) {
            // No later token is smaller. Should it fail, the first write of the next holder does the same.
            let _ = self.client.bounded(OP, Effect::Unknown, values.advance(lease, next)).await;
        }
    }
}
