//! Detached leases, as clients see them. No process carries one, so the coordinator does (`coordinator/detached.rs`).
//!
//! * One is taken in the source alone, like the lease of an unmigrated client ([`detached_phase`](super::decide::detached_phase)).
//!   So it does not depend on its client's presence.
//! * Whoever ends one does so in the source first, then reads the record again, and looks for a copy. The coordinator goes
//!   the other way: it makes the copy, and then reads the source again. So one of them finds the other's write.

use std::time::Duration;

use leasehold_core::backend::guard::{ORIGINAL_KEY, PREPARED_KEY, TOKEN_KEY, unmarked_holder};
use leasehold_core::backend::{AcquireRequest, BootTime, Claim, ForceRelease, LeaseAdmin};
use leasehold_core::{BackendError, Effect, ErrorKind, HolderInfo, HolderView, LeaseName, Released};

use super::backend::MigratingBackend;
use super::decide::{Phase, Side};
use super::presence::Acting;

/// How long a client is present for one attempt.
const ATTEMPT_TIME: Duration = Duration::from_secs(1);
/// How long it remembers that an attempt was for a detached lease: longer than it tries to undo one.
const REMEMBERED_FOR: Duration = Duration::from_secs(300);

/// A detached lease of at most this duration is taken for a pipeline's, and a longer one for a freeze.
const PIPELINE_MAX: Duration = Duration::from_secs(2 * 3600);

/// `request`, with the note that its caller has the migration URL.
pub(super) fn prepared(request: &AcquireRequest) -> AcquireRequest {
    let mut noted = request.clone();
    noted.holder_info = request.holder_info.with_note(PREPARED_KEY, "1".to_owned());
    noted
}

/// Whether a pipeline will look for this lease through the source's plain URL, and fail if it has moved.
pub(super) fn is_unmigrated_pipeline(holder: &HolderView) -> bool {
    holder.info.detached_for().is_some_and(|duration| duration <= PIPELINE_MAX)
        && holder.info.meta().all(|(key, _)| key != PREPARED_KEY)
}

/// What the copy of `original` tells about itself. None if there is no room for the notes.
///
/// It has another owner than the original, so that a coordinator of an earlier release does not rely on it.
pub(super) fn copied_info(original: &HolderView, ttl: Duration) -> Option<HolderInfo> {
    let HolderView { info, token, fingerprint, .. } = unmarked_holder(original.clone());
    let (info, token) = (info.marked_as_detached(ttl).ok()?, token.to_string());
    let notes = [(TOKEN_KEY, token.as_str()), (ORIGINAL_KEY, fingerprint.as_str())];
    HolderInfo::new(info.label(), info.meta().chain(notes)).ok()
}

/// The fingerprint of the detached lease that `holder` is a copy of.
pub(super) fn original_of(holder: &HolderView) -> Option<&str> {
    holder.info.meta().find(|(key, _)| *key == ORIGINAL_KEY).map(|(_, fingerprint)| fingerprint)
}

/// Removes the record of a detached lease from one store, by that store's own token.
pub(super) async fn remove(
    store: &dyn LeaseAdmin,
    name: &LeaseName,
    holder: &HolderView,
    now: BootTime,
) -> Result<Released, BackendError> {
    let mut request =
        ForceRelease::new(name.clone(), holder.token, "a migration", "moved", Duration::ZERO, now);
    request.needs_note = false;
    store.force_release(&request).await
}

impl MigratingBackend {
    /// As [`Desk::enter`](super::presence::Desk::enter), for a detached lease.
    pub(super) async fn enter_detached(&self, request: &AcquireRequest) -> Result<Acting, BackendError> {
        let claim = request.claim();
        // An earlier attempt may have been granted and copied, and this one would outlast the copy. Releasing that one first is
        // no way out, because a late copy of the release would end the new grant. So clients retry with another owner.
        if !request.holds_nothing && self.desk.held(&claim).is_some() {
            let message = "this owner has asked for the detached lease before. Release its claim, and ask with a new owner";
            let error =
                BackendError::new(ErrorKind::Unsupported, Effect::Unknown, "migrate", "acquire", message);
            return Err(error.with_name(&claim.name));
        }
        let acting = self.desk.enter(&claim, request.sent_at + ATTEMPT_TIME, &request.holder_info).await?;
        let until = self.now() + REMEMBERED_FOR;
        self.desk.update(&claim, |held| (held.presence, held.until) = (None, until));
        Ok(Acting { until: BootTime::MAX, ..acting })
    }

    /// Refuses a store that would free the lease when this client closes. The profile does not tell, if the migration has
    /// moved on since the client connected.
    pub(super) async fn refuse_attached(&self, side: Side, name: &LeaseName) -> Result<(), BackendError> {
        let store = self.desk.stores.at(side);
        if store.connect().await?.profile().keeps_detached_leases() {
            return Ok(());
        }
        let message = "it cannot keep a lease without its process; nothing was acquired. Hold the lease in a process that keeps running";
        // why: this store was not asked, and a detached lease locks no other.
        let error = BackendError::refusal(ErrorKind::Unsupported, "migrate", "acquire", message);
        Err(store.named(error).with_name(name))
    }

    /// Whether a detached lease can have been copied by now.
    pub(super) async fn may_have_copies(&self) -> Result<bool, BackendError> {
        Ok(self.desk.read(false).await?.phase != Phase::Source)
    }

    /// Removes the copy of a lease that was just released in the source, if there is one.
    pub(super) async fn release_copy(&self, claim: &Claim) -> Result<Option<Released>, BackendError> {
        if !self.may_have_copies().await? {
            return Ok(None);
        }
        let (there, own) = (self.at(Side::Target).inspect(&claim.name).await?, claim.owner.fingerprint());
        match there.holder().filter(|holder| original_of(holder) == Some(own.as_str())) {
            Some(copy) => remove(&self.desk.stores.target, &claim.name, copy, self.now()).await.map(Some),
            None => Ok(None),
        }
    }
}
