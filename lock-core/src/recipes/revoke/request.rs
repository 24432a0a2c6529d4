//! The requester's side of a revocation: the request, the wait for its answer, and the forced release.

use std::time::Duration;

use super::record::{ANSWER, FORMAT, MARKER_KEY, REQUEST, Refusal, RevokeError, Written, check_text, marker};
use crate::recipes::force::Force;
use crate::recipes::holders::granted;
use crate::recipes::reader_notes::ReaderNotes;
use crate::{
    BackendError, BootTime, Effect, Fenced, HoldMode, Holder, HolderView, Holders, LeaseClient, LeaseName,
    OwnerId, Released, Token,
};

/// A requester polls after a twentieth of the grace period, within these bounds.
const WAIT_PAUSE_MIN: Duration = Duration::from_millis(50);
const WAIT_PAUSE_MAX: Duration = Duration::from_secs(1);

/// A request to release a lease. See [`LeaseClient::request_revoke`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RevokeRequest {
    /// The name.
    pub name: LeaseName,
    /// The token that the caller saw: no other holder is affected. Readers that overlap share one.
    pub token: Token,
    /// The grace period.
    pub within: Duration,
    /// The requester.
    pub by: String,
    /// The reason for the request.
    pub reason: String,
}

impl RevokeRequest {
    /// A request to the holder of `name` with `token`.
    pub fn new(
        name: LeaseName,
        token: Token,
        within: Duration,
        by: impl Into<String>,
        reason: impl Into<String>,
    ) -> Self {
        RevokeRequest { name, token, within, by: by.into(), reason: reason.into() }
    }
}

impl LeaseClient {
    /// Requests that a holder release its lease within a grace period. A holder that
    /// [listens](crate::Lease::revokes) receives this no later than at its next renewal. Nothing is forced: see
    /// [`PendingRevoke::force`].
    ///
    /// # Errors
    /// [`RevokeError`]; [`ErrorKind::Unsupported`](crate::ErrorKind::Unsupported) if the store has no fenced values. If the effect is
    /// unknown, the request may have been written, and a retry sends a second one.
    ///
    /// # Cancel safety
    /// If the future is dropped, the request may have been written.
    pub async fn request_revoke(&self, request: &RevokeRequest) -> Result<PendingRevoke, RevokeError> {
        let RevokeRequest { name, token, within, by, reason } = request;
        check_text(by)?;
        check_text(reason)?;
        self.notes()?;
        let mut seen = Holders::from(self.inspect(name).await?);
        let is_plain = |holder: &Holder| holder.mode == HoldMode::Exclusive && holder.has_token(*token);
        if !seen.holders.iter().any(is_plain) {
            seen = self.holders(name).await?;
        }
        // A token that nobody was granted would shut the holder out of its own values.
        let (asked, others): (Vec<_>, Vec<_>) =
            seen.holders.into_iter().partition(|holder| holder.has_token(*token));
        if asked.is_empty() {
            let by = others.into_iter().next().map(|other| Box::new(other.view));
            return Err(RevokeError::NotHeld { name: name.clone(), token: *token, by });
        }
        let mut pending = self.revocation(asked, *within, by, reason);
        pending.notify().await?;
        Ok(pending)
    }

    /// Starts a revocation of [`holders`](LeaseClient::holders). It never affects a later holder. Nothing is sent until
    /// [`PendingRevoke::notify`].
    pub fn revocation(
        &self,
        holders: Vec<Holder>,
        within: Duration,
        by: &str,
        reason: &str,
    ) -> PendingRevoke {
        let (by, reason, until) = (by.to_owned(), reason.to_owned(), self.now() + within);
        PendingRevoke { client: self.clone(), holders, within, by, reason, id: String::new(), until }
    }

    /// Starts a revocation for a holder that [cannot be notified](RevokeError::is_untold). The grace period
    /// still applies, and no request is sent to the store yet.
    pub fn untold_revoke(&self, request: RevokeRequest) -> PendingRevoke {
        let view = HolderView::new(&OwnerId::from_bytes([0; 16]), request.token);
        // Only the token is known, so this stands for all who have it.
        let holder = Holder {
            is_any_with_token: true,
            ..Holder::new(&request.name, &view, HoldMode::Exclusive, None)
        };
        self.revocation(vec![holder], request.within, &request.by, &request.reason)
    }
}

/// A revocation in progress. Dropping it does not withdraw the request.
#[derive(Clone, Debug)]
pub struct PendingRevoke {
    client: LeaseClient,
    holders: Vec<Holder>,
    within: Duration,
    by: String,
    reason: String,
    /// Empty where nobody was told.
    id: String,
    until: BootTime,
}

/// The state of a revocation. Of several holders, one that refuses or remains decides it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RevokeStanding {
    /// The grace period is running, and the holder has not responded.
    Waiting,
    /// The holder has refused, and continues its work.
    Refused {
        /// The holder's reason.
        why: String,
    },
    /// The grace period has ended, and the name is still held with this token.
    Overdue,
    /// The grant has ended.
    Ended,
}

impl PendingRevoke {
    /// When the grace period ends.
    pub fn until(&self) -> BootTime {
        self.until
    }

    /// Sends the request to each holder, and restarts the grace period.
    ///
    /// # Errors
    /// As [`LeaseClient::request_revoke`]. If one holder [cannot be notified](RevokeError::is_untold), the others were.
    ///
    /// # Cancel safety
    /// If the future is dropped, the request may have been written.
    pub async fn notify(&mut self) -> Result<(), RevokeError> {
        check_text(&self.by)?;
        check_text(&self.reason)?;
        let (client, id) = (&self.client, OwnerId::random().to_hex());
        let notes = client.notes()?;
        let text = |is_exclusive| {
            let (id, by, reason) = (id.clone(), self.by.clone(), self.reason.clone());
            let within_ms = crate::events::ms(self.within);
            let written = Written { format: FORMAT, id, by, reason, within_ms, is_copy: false, is_exclusive };
            serde_json::to_string(&written).unwrap_or_default()
        };
        let (request, exclusive) = (text(false), text(true));
        let mut told = Ok(());
        for holder in &self.holders {
            let token = granted(&holder.view);
            if holder.is_reader() {
                ReaderNotes::of(client, holder).put(REQUEST, request.clone(), token).await?;
                continue;
            }
            let request = if holder.is_writer() { &exclusive } else { &request };
            let put = notes.put(&holder.lease, REQUEST, request.as_bytes(), token);
            if let Fenced::Stale(stale) = client.bounded("revoke", Effect::Unknown, put).await?
                && holder.is_among(&self.client.leases_of(&self.holders).await?)
            {
                told = Err(stale.into());
            }
        }
        client.put_unfenced(&marker(), MARKER_KEY, id.as_bytes(), Token::FIRST).await?;
        // Counted from here: whoever hears it counts from before.
        (self.until, self.id) = (client.now() + self.within, id);
        told
    }

    /// The holders that have not left.
    ///
    /// # Errors
    /// As [`PendingRevoke::look`].
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    pub async fn remaining(&self) -> Result<Vec<&Holder>, BackendError> {
        let leases = self.client.leases_of(&self.holders).await?;
        Ok(self.holders.iter().filter(|holder| holder.is_among(&leases)).collect())
    }

    /// The reason, if `holder` has refused this request.
    async fn refusal(&self, holder: &Holder) -> Result<Option<String>, BackendError> {
        let why = |text: &[u8]| {
            let refusal = serde_json::from_slice::<Refusal>(text).ok()?;
            (refusal.id == self.id && check_text(&refusal.why).is_ok()).then_some(refusal.why)
        };
        if holder.is_reader() {
            let answer = ReaderNotes::of(&self.client, holder).get(ANSWER).await?;
            return Ok(answer.and_then(|text| why(text.as_bytes())));
        }
        Ok(self.client.note(&holder.lease, granted(&holder.view), ANSWER).await?.and_then(|text| why(&text)))
    }

    /// Polls the store once.
    ///
    /// # Errors
    /// The backend's error, or a timeout. Nothing changed.
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    pub async fn look(&self) -> Result<RevokeStanding, BackendError> {
        let remaining = self.remaining().await?;
        if remaining.is_empty() {
            return Ok(RevokeStanding::Ended);
        }
        if !self.id.is_empty() {
            for holder in remaining {
                if let Some(why) = self.refusal(holder).await? {
                    return Ok(RevokeStanding::Refused { why });
                }
            }
        }
        let is_over = self.client.now() >= self.until;
        Ok(if is_over { RevokeStanding::Overdue } else { RevokeStanding::Waiting })
    }

    /// Waits until the holder has released or refused, or the grace period has ended.
    ///
    /// # Errors
    /// As [`PendingRevoke::look`]; an unavailable store is polled until the grace period ends.
    ///
    /// # Cancel safety
    /// It is safe to drop the future and call this again.
    pub async fn wait(&self) -> Result<RevokeStanding, BackendError> {
        let pause = (self.within / 20).clamp(WAIT_PAUSE_MIN, WAIT_PAUSE_MAX);
        loop {
            match self.look().await {
                Ok(RevokeStanding::Waiting) => {}
                Err(e) if e.is_retryable() && self.client.now() < self.until => {}
                standing => return standing,
            }
            let next = (self.client.now() + pause).min(self.until);
            self.client.0.watchdog.sleep_until(next).await;
        }
    }

    /// As [`PendingRevoke::force`], and keeps the name until the old holder's lease would have expired. The holder learns of the
    /// loss only at its next renewal, so an earlier grant would run concurrently with it. Returns how long the name is kept:
    /// zero on a store that cannot keep a released name.
    ///
    /// # Errors
    /// As [`PendingRevoke::force`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the grant may have been ended.
    pub async fn force_until_deadline(&self) -> Result<(Released, Duration), BackendError> {
        self.force_out(self.client.until_expiry(&self.holders).await?).await
    }

    /// Ends the grant if it still has the requested token, whether or not the grace period has ended. The
    /// name stays unavailable for `keep_for`. The old holder is notified of the requester and the reason, and
    /// the store's fenced values reject its token from now on: a reader's, once no other reader has it.
    ///
    /// # Errors
    /// As [`LeaseAdmin::force_release`](crate::LeaseAdmin::force_release).
    ///
    /// # Cancel safety
    /// If the future is dropped, the grant may have been ended.
    pub async fn force(&self, keep_for: Duration) -> Result<Released, BackendError> {
        Ok(self.force_out(keep_for).await?.0)
    }

    /// As [`PendingRevoke::force`], and also returns how long the leases are kept, as [`LeaseClient::force_out`] does.
    ///
    /// # Errors
    /// As [`PendingRevoke::force`].
    ///
    /// # Cancel safety
    /// If the future is dropped, some grants may have been ended.
    pub async fn force_out(&self, keep_for: Duration) -> Result<(Released, Duration), BackendError> {
        let force =
            Force { client: &self.client, by: &self.by, reason: &self.reason, keep_for, fences: true };
        let mut holders = self.client.follow(&self.holders).await?;
        // `untold_revoke` could not read the store, which does not know a reader's `NAME#reader-K`.
        if let [untold] = &holders[..]
            && untold.is_any_with_token
            && matches!(untold.lease.slot_of(), Some((_, HoldMode::Shared)))
        {
            let mut readers = self.client.holders(&untold.lease).await?.holders;
            readers.retain(|reader| reader.view.is_shared && reader.has_token(untold.view.token));
            if !readers.is_empty() {
                holders = readers;
            }
        }
        force.out(&holders).await
    }
}
