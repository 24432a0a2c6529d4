//! Asking a holder to give its lease back by a time: the same on every store.
//!
//! No store has a word for it. The request is a [fenced value](FencedStore) beside the lease, written under the
//! holder's own token. One more value, the same for the whole store, is changed with each request: the **bell**.
//!
//! 1. Who asks looks who holds the name, writes the request, and rings the bell.
//! 2. A holder that listens ([`Lease::revokes`]) reads the bell once in a renewal interval: one read for all leases
//!    of a client. Only when it has changed does each lease read its own request.
//! 3. The holder lets go, works on, or refuses, which is a value too. When the time is over the grant can be ended by
//!    force ([`PendingRevoke::force`]).
//!
//! Readers share a token, so their requests and answers are [addressed by fingerprint](super::reader_notes). Readers of earlier
//! releases read only the value beside the lease. It is written too if all readers with the oldest token are asked.
//!
//! Who does not listen asks the store nothing, and hears of it by the loss of the lease alone.
//!
//! # What can go wrong, and where it is handled
//! * The lease ends before its holder hears: the request names its token, and is not told to the next holder.
//! * The clocks of two machines differ: no point in time is written. The holder counts from its last look before the
//!   request, and so never believes that it has longer than who asks gives it.
//! * The holder hears too late, or does not listen: it is forced out all the same. From then on its token is stale.
//! * A writer downgrades its lease: readers ignore its request and are not forced out. It counts as remaining while they have its token.
//! * Two ask for one lease: its holder is told of the later request, and of the earlier one if it hears in between.

use std::fmt;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::select;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::force::Force;
use super::holders::granted;
use super::reader_notes::ReaderNotes;
use crate::engine::cell::LeaseCell;
use crate::types::sync::{Arc, Mutex, lock};
use crate::{
    BackendError, BootTime, Declared, Effect, ErrorKind, Fenced, FencedStore, HoldMode, Holder, HolderView,
    Holders, Inspection, Lease, LeaseClient, LeaseName, OwnerId, Released, Stale, Token,
};

/// What the keys of fenced values begin with that leasehold writes beside a user's own.
pub(crate) const OWN_KEYS: &str = "leasehold/";
const BELL: &str = "leasehold:revokes";
const BELL_KEY: &str = "last";
pub(crate) const REQUEST: &str = "leasehold/revoke";
const ANSWER: &str = "leasehold/revoke-answer";
/// Of a request. A larger one is a newer version's.
const FORMAT: u32 = 1;
/// Longest text that says who asks, and why, in bytes.
const TEXT_BYTES_MAX: usize = 512;
/// The longest time between two looks: a lease of an hour is not asked twenty minutes later.
const LOOK_MAX: Duration = Duration::from_secs(10);
/// Pauses of who waits for a holder's answer: a twentieth of the time that it has, within these.
const WAIT_PAUSE_MIN: Duration = Duration::from_millis(50);
const WAIT_PAUSE_MAX: Duration = Duration::from_secs(1);
/// A bell whose mark was raised is rung under the highest token seen; more than once only where somebody raises it
/// again.
const RINGS_MAX: usize = 4;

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

/// Why a request or a refusal was not written.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum RevokeError {
    /// The name is not held with this token.
    #[error("{name:?} is not held with token {token}: nothing was revoked")]
    NotHeld {
        /// The name.
        name: LeaseName,
        /// The requested token.
        token: Token,
        /// Who holds the name instead.
        by: Option<Box<HolderView>>,
    },
    /// The requester or the reason is not safe to write to a log.
    #[error(
        "requester and reason must have 1 to {max} bytes without control characters: nothing was written",
        max = TEXT_BYTES_MAX
    )]
    BadText,
    /// The fenced values of this name have seen a newer token.
    #[error(transparent)]
    Stale(#[from] Stale),
    /// The store did not respond, or keeps no fenced values.
    #[error(transparent)]
    Backend(#[from] BackendError),
}

crate::debug_as_display!(RevokeError);

impl RevokeError {
    /// Whether the holder cannot be notified, because the store has no fenced values or rejects the holder's
    /// token for them. The release can still be forced: see [`LeaseClient::untold_revoke`].
    pub fn is_untold(&self) -> bool {
        match self {
            RevokeError::Stale(_) => true,
            RevokeError::Backend(e) => e.kind() == ErrorKind::Unsupported,
            _ => false,
        }
    }
}

/// Refuses what could forge lines of a log.
pub(crate) fn check_text(text: &str) -> Result<(), RevokeError> {
    let is_legal = (1..=TEXT_BYTES_MAX).contains(&text.len()) && !text.chars().any(char::is_control);
    if is_legal { Ok(()) } else { Err(RevokeError::BadText) }
}

/// A request as the store keeps it.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Written {
    format: u32,
    id: String,
    by: String,
    reason: String,
    within_ms: u64,
    /// A copy for readers of earlier releases, which the others ignore.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_copy: bool,
    /// It is for an exclusive holder. Readers ignore it: they have the same token after a downgrade.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_exclusive: bool,
}

impl Written {
    /// None for what a newer version, or somebody else, wrote.
    fn parse(text: &[u8]) -> Option<Self> {
        let written: Written = serde_json::from_slice(text).ok()?;
        let is_legal = [&written.by, &written.reason].into_iter().all(|text| check_text(text).is_ok());
        (written.format == FORMAT && is_legal).then_some(written)
    }
}

/// The answer of a holder that works on.
#[derive(Serialize, Deserialize)]
struct Refusal {
    id: String,
    why: String,
}

/// The bell as it was read last, for all leases of a client.
#[derive(Default)]
struct Bell {
    last: Mutex<LastReading>,
    changed: Notify,
}

#[derive(Default)]
struct LastReading {
    reading: Option<Reading>,
    /// Somebody reads it. Should they never come to the end of it, somebody else does after this time.
    taken_until: BootTime,
}

#[derive(Clone)]
struct Reading {
    at: BootTime,
    rung: Result<Option<Vec<u8>>, BackendError>,
}

impl Bell {
    fn keep(&self, reading: Reading) {
        let before = lock(&self.last).reading.replace(reading);
        // After the lock: the source of an error runs a backend's code when it is dropped.
        drop(before);
    }
}

/// The right to read the bell, which goes on to the next one when it is dropped.
struct BellReader<'a>(&'a Bell);

impl Drop for BellReader<'_> {
    fn drop(&mut self) {
        lock(&self.0.last).taken_until = BootTime::ZERO;
        self.0.changed.notify_waiters();
    }
}

fn bell() -> LeaseName {
    LeaseName::new(BELL).unwrap_or_else(|_| unreachable!("the name is a legal constant"))
}

impl LeaseClient {
    /// Requests that a holder release its lease within a grace period. A holder that
    /// [listens](Lease::revokes) receives this no later than at its next renewal. Nothing is forced: see
    /// [`PendingRevoke::force`].
    ///
    /// # Errors
    /// [`RevokeError`]; [`ErrorKind::Unsupported`] if the store has no fenced values. If the effect is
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
        let holder =
            Holder { is_group: true, ..Holder::new(&request.name, &view, HoldMode::Exclusive, None) };
        self.revocation(vec![holder], request.within, &request.by, &request.reason)
    }

    pub(super) fn notes(&self) -> Result<&dyn FencedStore, BackendError> {
        let message = "this store keeps no fenced values, which a revocation needs; nothing was written. Force the release, or stop the holder";
        self.backend().facets().fenced.ok_or_else(|| self.unsupported("revoke", message))
    }

    /// Writes one of leasehold's own values under `token`, or under its mark if that is higher.
    pub(super) async fn put_unfenced(
        &self,
        name: &LeaseName,
        key: &str,
        value: &[u8],
        mut token: Token,
    ) -> Result<(), BackendError> {
        let notes = self.notes()?;
        for _ in 0..RINGS_MAX {
            match self.bounded("revoke", Effect::Unknown, notes.put(name, key, value, token)).await? {
                Fenced::Accepted => return Ok(()),
                // A fleet that moved to another store has closed the marks of this one.
                Fenced::Stale(stale) => token = stale.highest,
            }
        }
        let message = "the request was written, but the holder may not notice it: retry";
        let (kind, effect) = (ErrorKind::Unavailable, Effect::Unknown);
        Err(BackendError::new(kind, effect, self.profile().name, "revoke", message))
    }

    /// What the bell had at `since` or later: read now, unless another lease of this client has done so.
    async fn bell(&self, since: BootTime, due: BootTime) -> Reading {
        let shared = self.0.revocations.get_or_init(|| Box::new(Bell::default()));
        let shared: &Bell =
            shared.downcast_ref().unwrap_or_else(|| unreachable!("only this function fills it"));
        loop {
            let mut changed = pin!(shared.changed.notified());
            changed.as_mut().enable();
            let now = self.now();
            let taken_until = {
                let mut last = lock(&shared.last);
                // One that failed is not taken for a later one.
                let does = |reading: &&Reading| reading.at >= if reading.rung.is_ok() { since } else { due };
                if let Some(reading) = last.reading.as_ref().filter(does) {
                    return reading.clone();
                }
                let taken_until = last.taken_until;
                if taken_until <= now {
                    last.taken_until = now + self.0.operation_timeout;
                }
                taken_until
            };
            if taken_until > now {
                let _ = select(changed, self.0.watchdog.sleep_until(taken_until)).await;
                continue;
            }
            let turn = BellReader(shared);
            let rung = self.read(&bell(), BELL_KEY).await.map(|found| found.map(|(_, value)| value));
            let reading = Reading { at: now, rung };
            shared.keep(reading.clone());
            drop(turn);
            return reading;
        }
    }

    /// A value, and the token under which it was written.
    async fn read(&self, name: &LeaseName, key: &str) -> Result<Option<(Token, Vec<u8>)>, BackendError> {
        let found = self.bounded("revoke", Effect::None, self.notes()?.get(name, key)).await?;
        Ok(found.map(|found| (found.token, found.value)))
    }

    /// What was written for the holder with `token`, or by it.
    async fn note(&self, name: &LeaseName, token: Token, key: &str) -> Result<Option<Vec<u8>>, BackendError> {
        let found = self.read(name, key).await?;
        Ok(found.filter(|(written, _)| *written == token).map(|(_, value)| value))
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
        let text = |is_copy, is_exclusive| {
            let (id, by, reason) = (id.clone(), self.by.clone(), self.reason.clone());
            let within_ms = crate::events::ms(self.within);
            let written = Written { format: FORMAT, id, by, reason, within_ms, is_copy, is_exclusive };
            serde_json::to_string(&written).unwrap_or_default()
        };
        let (request, copy, exclusive) = (text(false, false), text(true, false), text(false, true));
        let (mut told, mut shared) = (Ok(()), Vec::new());
        for holder in &self.holders {
            let token = granted(&holder.view);
            if holder.is_reader() {
                ReaderNotes::of(client, holder).put(REQUEST, request.clone(), token).await?;
                if !shared.contains(&&holder.name) {
                    shared.push(&holder.name);
                }
                continue;
            }
            let request = if holder.is_writer() { &exclusive } else { &request };
            let put = notes.put(&holder.lease, REQUEST, request.as_bytes(), token);
            if let Fenced::Stale(stale) = client.bounded("revoke", Effect::Unknown, put).await?
                && holder.is_among(&self.leases().await?)
            {
                told = Err(stale.into());
            }
        }
        for name in shared {
            if let Some(token) = self.token_of_copy(name).await? {
                // If it is stale, only readers of earlier releases miss the request.
                client
                    .bounded("revoke", Effect::Unknown, notes.put(name, REQUEST, copy.as_bytes(), token))
                    .await?;
            }
        }
        client.put_unfenced(&bell(), BELL_KEY, id.as_bytes(), Token::FIRST).await?;
        // Counted from here: whoever hears it counts from before.
        (self.until, self.id) = (client.now() + self.within, id);
        told
    }

    /// The oldest token of the readers of `name`, if all who have it are asked. A later one would fence them out.
    async fn token_of_copy(&self, name: &LeaseName) -> Result<Option<Token>, BackendError> {
        let readers = self.client.lock_holders(name).await?.holders;
        let oldest = readers.iter().map(|reader| granted(&reader.view)).min();
        let is_asked = |reader: &Holder| {
            self.holders.iter().any(|asked| asked.view.fingerprint == reader.view.fingerprint)
        };
        let are_all_asked =
            readers.iter().filter(|reader| Some(granted(&reader.view)) == oldest).all(is_asked);
        Ok(oldest.filter(|_| are_all_asked))
    }

    /// The current state of the holders' leases.
    async fn leases(&self) -> Result<Vec<Inspection>, BackendError> {
        let grants = self.holders.iter().flat_map(|holder| &holder.grants);
        let mut names: Vec<LeaseName> = grants.map(|(lease, _)| lease.clone()).collect();
        names.dedup();
        let mut leases = match &names[..] {
            [name] => vec![self.client.inspect(name).await?],
            names => self.client.inspect_many(names).await?,
        };
        leases.extend(
            self.client.moving_readers(&self.holders).await?.into_iter().flat_map(|seen| seen.leases),
        );
        Ok(leases)
    }

    /// The holders that have not left.
    ///
    /// # Errors
    /// As [`PendingRevoke::look`].
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    pub async fn remaining(&self) -> Result<Vec<&Holder>, BackendError> {
        let leases = self.leases().await?;
        Ok(self.holders.iter().filter(|holder| holder.is_among(&leases)).collect())
    }

    /// The reason, if `holder` has refused this request.
    async fn refusal(&self, holder: &Holder) -> Result<Option<String>, BackendError> {
        let why = |text: &[u8]| {
            let refusal = serde_json::from_slice::<Refusal>(text).ok()?;
            (refusal.id == self.id && check_text(&refusal.why).is_ok()).then_some(refusal.why)
        };
        let mut beside = &holder.lease;
        if holder.is_reader() {
            let answer = ReaderNotes::of(&self.client, holder).get(ANSWER).await?;
            if let Some(why) = answer.and_then(|text| why(text.as_bytes())) {
                return Ok(Some(why));
            }
            beside = &holder.name;
        }
        Ok(self.client.note(beside, granted(&holder.view), ANSWER).await?.and_then(|text| why(&text)))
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
        let (profile, mut keep_for) = (self.client.profile(), Duration::ZERO);
        if profile.keep_for == Declared::Yes {
            let leases = self.leases().await?;
            let left = |seen: &Inspection| {
                let views = seen.holders.iter().filter_map(|view| view.remaining);
                views.max().or(seen.free_in).unwrap_or_default()
            };
            let is_asked = |seen: &&Inspection| {
                self.holders.iter().any(|holder| holder.is_among(std::slice::from_ref(*seen)))
            };
            let remaining = leases.iter().filter(is_asked).map(left).max().unwrap_or_default();
            keep_for = remaining.saturating_add(profile.ttl_granularity).min(profile.ttl_max);
        }
        self.force_out(keep_for).await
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
        // `untold_revoke` could not read the store, which does not know a native reader's `NAME#reader-K`.
        if let [untold] = &holders[..]
            && untold.is_group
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

/// A request to release this lease. See [`Lease::revokes`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RevokeRequested {
    /// The requester.
    pub by: String,
    /// The reason for the request.
    pub reason: String,
    /// The end of the grace period on the holder's clock. It is never later than the time at which the
    /// release may be forced, and can be earlier by up to one interval of [`Lease::plan`].
    pub until: BootTime,
    id: String,
    /// Whether it came in the notes of this reader, where the answer belongs too.
    is_addressed: bool,
}

/// Receives the requests to release a lease. See [`Lease::revokes`].
pub struct Revokes {
    cell: Arc<LeaseCell>,
    client: LeaseClient,
    /// What the bell had when the lease's own request was read last.
    heard: Option<Vec<u8>>,
    /// Whatever was not told yet was asked for after this time.
    clear_at: BootTime,
    /// The requests that were told last: from beside the lease, and from a reader's notes.
    told: [Option<String>; 2],
    /// When to look next.
    due: BootTime,
}

impl Lease {
    /// Listens for requests to release this lease ([`LeaseClient::request_revoke`]). The holder can then release it, write a
    /// checkpoint first, continue, or [refuse](Revokes::refuse).
    ///
    /// While [`Revokes::next`] is awaited, the client polls the store once per renewal interval and at least every 10 s, however
    /// many of its leases listen. After an error it polls four times as often.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use leasehold_core::{LeaseClient, MemoryBackend, RevokeRequest, Settings, Wait, Watchdog};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let watchdog = Watchdog::start()?;
    /// # let client = LeaseClient::new(MemoryBackend::new(watchdog.context()), &watchdog);
    /// # let settings = Settings::new().ttl(Duration::from_secs(1));
    /// # async fn import() { std::future::pending().await }
    /// let lease = client.acquire(&"import".parse()?, &settings, Wait::Forever).await?;
    /// let mut revokes = lease.revokes();
    /// # let (name, token) = (lease.name().clone(), lease.token());
    /// # client.request_revoke(&RevokeRequest::new(name, token, Duration::from_secs(30), "alice", "an update")).await?;
    /// tokio::select! {
    ///     done = lease.run(import()) => done?,
    ///     asked = revokes.next() => println!("{} wants the lease: {}", asked.by, asked.reason),
    /// }
    /// lease.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Call this right after acquiring the lease. A request's grace period is counted from the last poll
    /// before it, or from the grant if the first poll finds it.
    pub fn revokes(&self) -> Revokes {
        let (cell, since) = (Arc::clone(&self.cell), self.cell.since);
        let due = since + interval(&cell);
        Revokes { cell, client: self.client.clone(), heard: None, clear_at: since, told: [None, None], due }
    }
}

/// Between two looks.
fn interval(cell: &LeaseCell) -> Duration {
    cell.plan.interval(cell.believed()).min(LOOK_MAX)
}

impl Revokes {
    /// Waits for the next request. Each is returned once. Never completes after the lease has ended, or if
    /// the store has no fenced values or denies access to them.
    ///
    /// # Cancel safety
    /// If the future is dropped, no request is missed: the next call returns it.
    pub async fn next(&mut self) -> RevokeRequested {
        loop {
            self.client.0.watchdog.sleep_until(self.due).await;
            if self.cell.deadline().is_none() {
                return std::future::pending().await;
            }
            match self.look().await {
                Ok(Some(request)) if !mutant!(RevokeUnheard) => return request,
                Ok(_) => {}
                Err(e) if e.is_retryable() => {}
                // That stays so for as long as the lease lasts.
                Err(_) => return std::future::pending().await,
            }
        }
    }

    /// One look; some where there is a request that was not told yet.
    async fn look(&mut self) -> Result<Option<RevokeRequested>, BackendError> {
        let interval = interval(&self.cell);
        // A reading shortly before does as well: so leases of one client fall into step.
        let Reading { at, rung } = self.client.bell(self.due.before(interval / 2), self.due).await;
        let (next, soon) = (at + interval, at + interval / 4);
        let rung = rung.inspect_err(|_| self.due = soon)?;
        let mut read = None;
        if rung.is_some() && rung != self.heard {
            read = self.untold().await.inspect_err(|_| self.due = soon)?;
            // A reader may have another request in the other place.
            if read.is_none() || !self.cell.is_shared {
                self.heard = rung;
            }
        }
        let clear_at = self.clear_at;
        (self.clear_at, self.due) = (clear_at.max(at), next);
        let Some((Written { id, by, reason, within_ms, .. }, is_addressed)) = read else { return Ok(None) };
        self.told[usize::from(is_addressed)] = Some(id.clone());
        let until = clear_at + Duration::from_millis(within_ms);
        Ok(Some(RevokeRequested { by, reason, until, id, is_addressed }))
    }

    fn reader_notes(&self) -> ReaderNotes<'_> {
        ReaderNotes {
            client: &self.client,
            name: &self.cell.name,
            fingerprint: self.cell.owner.fingerprint(),
        }
    }

    /// A request that was not told yet, and whether it is in this reader's notes.
    async fn untold(&self) -> Result<Option<(Written, bool)>, BackendError> {
        let new = |text: &[u8], is_addressed: bool| {
            let told = self.told[usize::from(is_addressed)].as_ref();
            let written = Written::parse(text).filter(|written| told != Some(&written.id))?;
            if written.is_exclusive && self.cell.is_shared {
                return None;
            }
            (!written.is_copy || mutant!(RevokeReachesEveryReader)).then_some((written, is_addressed))
        };
        if self.cell.is_shared
            && let Some(found) =
                self.reader_notes().get(REQUEST).await?.and_then(|text| new(text.as_bytes(), true))
        {
            return Ok(Some(found));
        }
        Ok(self
            .client
            .note(&self.cell.name, self.cell.token, REQUEST)
            .await?
            .and_then(|text| new(&text, false)))
    }

    /// Reports to the requester that the holder continues, and why. The release may still be forced.
    ///
    /// # Errors
    /// [`RevokeError`]. If the effect is unknown, the refusal may have been written.
    ///
    /// # Cancel safety
    /// If the future is dropped, the refusal may have been written.
    pub async fn refuse(&self, request: &RevokeRequested, why: &str) -> Result<(), RevokeError> {
        check_text(why)?;
        let answer = Refusal { id: request.id.clone(), why: why.to_owned() };
        let text = serde_json::to_string(&answer).unwrap_or_default();
        if request.is_addressed {
            return Ok(self.reader_notes().put(ANSWER, text, self.cell.token).await?);
        }
        let put = self.client.notes()?.put(&self.cell.name, ANSWER, text.as_bytes(), self.cell.token);
        Ok(self.client.bounded("revoke", Effect::Unknown, put).await?.accepted()?)
    }
}

impl fmt::Debug for Revokes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Revokes").field("cell", &self.cell).finish_non_exhaustive()
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::*;

    #[test]
    fn requests_are_read_as_they_were_written_and_nothing_else_is() {
        // Golden: what a released version wrote must be readable for ever.
        let text = r#"{"format":1,"id":"a1","by":"alice","reason":"an update","within_ms":30000}"#;
        let (by, reason) = ("alice".to_owned(), "an update".to_owned());
        let written = Written {
            format: 1,
            id: "a1".to_owned(),
            by,
            reason,
            within_ms: 30_000,
            is_copy: false,
            is_exclusive: false,
        };
        assert_eq!(serde_json::to_string(&written).expect("JSON"), text);
        assert_eq!(Written::parse(text.as_bytes()), Some(written));
        for other in [
            text.replace(":1", ":2"),
            text.replace("alice", r"a\nlost"),
            text.replace("alice", ""),
            text[..20].to_owned(),
            String::new(),
        ] {
            assert_eq!(Written::parse(other.as_bytes()), None, "{other}");
        }
    }

    #[test]
    fn a_replaced_error_is_dropped_outside_the_lock() {
        #[derive(thiserror::Error)]
        #[error("looks at the lock when it is dropped")]
        struct Looks(std::sync::Arc<Bell>);
        crate::debug_as_display!(Looks);
        impl Drop for Looks {
            fn drop(&mut self) {
                assert!(self.0.last.try_lock().is_ok(), "dropped under the lock");
            }
        }
        let bell = std::sync::Arc::new(Bell::default());
        let error = BackendError::new(ErrorKind::Unavailable, Effect::Unknown, "test", "get", "cut");
        let rung = Err(error.with_source(Looks(std::sync::Arc::clone(&bell))));
        bell.keep(Reading { at: BootTime::ZERO, rung });
        bell.keep(Reading { at: BootTime::ZERO, rung: Ok(None) });
        assert_eq!(std::sync::Arc::strong_count(&bell), 1, "it was dropped");
    }
}
