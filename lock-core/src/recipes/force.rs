//! Forces holders out, one by one, and frees the name after its last reader.

use std::time::Duration;

use super::holders::granted;
use crate::kit::readers::Group;
use crate::{
    BackendError, Effect, Fenced, ForceRelease, HoldMode, Holder, HolderView, LeaseClient, LeaseName,
    Released, Token,
};

const OP: &str = "force_release";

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
    /// Ends the grants of `holders`, and no other. Returns [`Released::Released`] if any of them still held, and how
    /// long their leases stay unavailable: `keep_for`, or zero for a reader beside others on a store with a shared mode.
    ///
    /// # Errors
    /// As [`LeaseAdmin::force_release`](crate::LeaseAdmin::force_release). Some grants may have been ended.
    ///
    /// # Cancel safety
    /// If the future is dropped, some grants may have been ended. A name whose readers are gone expires.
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
        let mut groups = Vec::new();
        for holder in holders {
            for (lease, view) in &holder.grants {
                // Readers that remain keep the name taken, and need their token.
                let has_peers = view.is_shared && {
                    let seen = self.client.inspect(lease).await?;
                    seen.holders.iter().any(|other| other.fingerprint != view.fingerprint)
                };
                let keep_for = if has_peers { Duration::ZERO } else { self.keep_for };
                let released = self.end(lease, view, keep_for).await?;
                let is_slot = holder.is_reader() && !view.is_shared;
                if matches!(released, Released::Released) {
                    kept = kept.max(keep_for);
                    if !has_peers && !is_slot {
                        self.fence(lease, view).await;
                    }
                }
                if is_slot && !groups.contains(&(&holder.name, holder.view.token)) {
                    groups.push((&holder.name, holder.view.token));
                }
                if !matches!(outcome, Released::Released) {
                    outcome = released;
                }
            }
        }
        for (name, token) in groups {
            self.end_group(name, token).await?;
        }
        Ok((outcome, kept))
    }

    async fn end(
        &self,
        lease: &LeaseName,
        view: &HolderView,
        keep_for: Duration,
    ) -> Result<Released, BackendError> {
        let message = "this store has no admin operations; nothing was released";
        let admin =
            self.client.backend().facets().admin.ok_or_else(|| self.client.unsupported(OP, message))?;
        let mut request =
            ForceRelease::new(lease.clone(), view.token, self.by, self.reason, self.client.now());
        (request.keep_for, request.fingerprint) =
            (keep_for, view.is_shared.then(|| view.fingerprint.clone()));
        self.client.bounded(OP, Effect::Unknown, admin.force_release(&request)).await
    }

    async fn fence(&self, lease: &LeaseName, view: &HolderView) {
        let values = self.client.backend().facets().fenced.filter(|_| self.fences);
        if let (Some(values), Ok(next)) = (values, Token::new(granted(view).get().saturating_add(1))) {
            // No later token is smaller. Should it fail, the first write of the next holder does the same.
            let _ = self.client.bounded(OP, Effect::Unknown, values.advance(lease, next)).await;
        }
    }

    /// Ends the group with `token` if it has no readers. As a leaving reader does, it closes the group before it looks at
    /// the slots again, so a reader that joins meanwhile is either seen or refused.
    async fn end_group(&self, name: &LeaseName, token: Token) -> Result<(), BackendError> {
        let Some((view, _)) = self.empty_group(name, token).await? else { return Ok(()) };
        let closed = LeaseName::new(format!("{}readers-closed/{name}", LeaseName::RESERVED));
        let (Some(group), Ok(closed)) = (Group::of(Some(&view)), closed) else { return Ok(()) };
        let owner = group.owner.to_hex();
        let put = self.client.notes()?.put(&closed, "group", owner.as_bytes(), token);
        if self.client.bounded(OP, Effect::Unknown, put).await? == Fenced::Accepted
            && let Some((view, kept)) = self.empty_group(name, token).await?
            && matches!(self.end(name, &view, kept).await?, Released::Released)
        {
            self.fence(name, &view).await;
        }
        Ok(())
    }

    /// The grant of the group with `token` if it has no readers, and how long slots are kept for readers that were forced out.
    async fn empty_group(
        &self,
        name: &LeaseName,
        token: Token,
    ) -> Result<Option<(HolderView, Duration)>, BackendError> {
        let seen = self.client.lock_holders(name).await?;
        let has_readers = seen.holders.iter().any(|holder| holder.mode == HoldMode::Shared);
        if has_readers && !mutant!(ForcedReaderEndsGroup) {
            return Ok(None);
        }
        let slots = seen.kept().filter(|slot| slot.name != *name).filter_map(|slot| slot.free_in);
        let kept = slots.max().unwrap_or_default().min(self.client.profile().ttl_max);
        let group = seen.lease(name).and_then(|own| own.holder()).filter(|view| granted(view) == token);
        Ok(group.map(|view| (view.clone(), kept)))
    }
}
