//! Forces holders out, one by one, and frees the name after its last reader.

use std::sync::Arc;
use std::time::Duration;

use super::holders::granted;
use crate::contract::movable::migrating_reader;
use crate::kit::names::Names;
use crate::kit::readers::{Group, Roster};
use crate::{
    BackendError, Contention, Declared, Effect, ErrorKind, ForceRelease, HoldMode, Holder, HolderView,
    Holders, Inspection, LeaseClient, LeaseName, PollWaiter, Released, Token, Waiter,
};

const OP: &str = "force_release";

impl Holder {
    /// Whether this is one exclusive holder, whose token passes to readers if it downgrades its lease.
    pub(super) fn is_writer(&self) -> bool {
        self.mode == HoldMode::Exclusive && !self.is_group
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
            let fingerprint = migrating_reader(view).unwrap_or(&view.fingerprint);
            !view.is_shared || holders.iter().any(|it| !it.is_reader() || it.view.fingerprint == fingerprint)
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
    /// long their leases stay unavailable: `keep_for`, but for a reader beside others at most their TTL in a group, and zero on
    /// a store whose shared mode lacks [`reader_keep_for`](crate::Profile::reader_keep_for).
    /// A writer that has [downgraded](crate::Lease::downgrade) its lease is left alone.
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
                let is_slot = holder.is_reader() && !view.is_shared;
                let is_kept = !has_peers || self.client.serving_profile().reader_keep_for == Declared::Yes;
                let keep_for = if is_slot {
                    // A kept slot stops the group's release, but not its expiry. It would also stop later groups' releases.
                    let group = Group::of(self.client.inspect(&holder.name).await?.holder());
                    group.map_or(Duration::ZERO, |group| group.ttl.min(self.keep_for))
                } else if is_kept || self.client.backend().facets().serving.is_some() {
                    // A migration passes it to each of its stores that can keep the name.
                    self.keep_for
                } else {
                    Duration::ZERO
                };
                let is_one = holder.is_reader() || holder.is_writer();
                let released = self.end(lease, view, keep_for, is_one).await?;
                if matches!(released, Released::Released) {
                    if is_kept {
                        kept = kept.max(keep_for);
                    }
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
        let keep_for = if matches!(outcome, Released::Released) { self.keep_for } else { Duration::ZERO };
        for (name, token) in groups {
            kept = kept.max(self.end_group(name, token, keep_for).await?);
        }
        Ok((outcome, kept))
    }

    /// After a downgrade, readers have the writer's token, which is all that a forced release compares.
    async fn has_readers(&self, name: &LeaseName) -> Result<bool, BackendError> {
        let seen = Holders::from(self.client.inspect(name).await?);
        Ok(seen.holders.iter().any(|holder| holder.mode == HoldMode::Shared))
    }

    /// `is_one`: whether native readers with the same token and another fingerprint are spared.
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

    /// Ends the group with `token` if it has no readers, and returns how long the name is kept. As a leaving reader does,
    /// it holds the lease `closing` meanwhile, so that no reader is left in a closed group.
    async fn end_group(
        &self,
        name: &LeaseName,
        token: Token,
        keep_for: Duration,
    ) -> Result<Duration, BackendError> {
        let client = self.client;
        let Some(names) = Names::new(name) else { return Ok(Duration::ZERO) };
        let roster = Roster::new(Arc::clone(client.backend()), client.0.watchdog.context(), names);
        let give_up = client.now() + client.0.operation_timeout;
        let mut backoff = PollWaiter::new(client.0.watchdog.context());
        // A reader that leaves while this client holds `closing` relies on it to check again.
        while let Some((view, _)) = self.empty_group(name, token).await? {
            let Some(group) = Group::of(Some(&view)) else { break };
            if client.bounded(OP, Effect::Unknown, roster.start_closing(group)).await? {
                let closed = self.close(&roster, name, group, token, keep_for).await;
                // Should this fail, the lease expires soon.
                let _ = client.bounded(OP, Effect::Unknown, roster.stop_closing()).await;
                if let Some(kept) = closed? {
                    return Ok(kept);
                }
            }
            if client.now() >= give_up {
                let message = "another reader has not finished joining or leaving. The readers that were named are gone, but the name can stay taken until its TTL ends";
                let error = BackendError::new(
                    ErrorKind::Unavailable,
                    Effect::Unknown,
                    client.profile().name,
                    OP,
                    message,
                );
                return Err(error.with_name(name));
            }
            backoff.wait(&Contention::default()).await;
        }
        Ok(Duration::ZERO)
    }

    /// Closes the group before it looks at the slots again, so a reader that joins meanwhile is either seen or refused.
    /// Returns how long the name is kept, or none if the group has a reader or has ended.
    async fn close(
        &self,
        roster: &Roster,
        name: &LeaseName,
        group: Group,
        token: Token,
        keep_for: Duration,
    ) -> Result<Option<Duration>, BackendError> {
        if self.empty_group(name, token).await?.is_none() {
            return Ok(None);
        }
        if !self.client.bounded(OP, Effect::Unknown, roster.mark_closed(group, token)).await? {
            return Ok(Some(Duration::ZERO));
        }
        let Some((view, of_slots)) = self.empty_group(name, token).await? else { return Ok(None) };
        let kept = keep_for.max(of_slots).min(self.client.profile().ttl_max);
        if !matches!(self.end(name, &view, kept, false).await?, Released::Released) {
            return Ok(Some(Duration::ZERO));
        }
        self.fence(name, &view).await;
        Ok(Some(kept))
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
        let kept = slots.max().unwrap_or_default();
        let group = seen.lease(name).and_then(|own| own.holder()).filter(|view| granted(view) == token);
        Ok(group.map(|view| (view.clone(), kept)))
    }
}
