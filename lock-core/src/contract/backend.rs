//! The traits that a store implements. See `docs/extending/writing-a-backend.md` for the recipe, and the conformance suite
//! for what each sentence here means in practice.

use std::fmt::Debug;
use std::time::Duration;

use async_trait::async_trait;

use crate::{
    AcquireRequest, Attempt, BackendError, Contention, Examine, Inspection, LeaseName, Profile,
    ReleaseRequest, Released, RenewAnswer, Renewal, Token,
};

/// The trait that a lease store implements. Convenience methods are on [`crate::LeaseClient`]. No method has
/// a default body, so a backend cannot inherit a guarantee by accident.
///
/// # Contract
/// * At most one unexpired exclusive grant per name (I1, `mutex/second_holder_is_refused`).
/// * Every grant's token is larger than all earlier tokens of its name (I2,
///   `fence/token_strictly_increases`).
/// * Every renewal and release compares the owner in the same atomic step (I4).
/// * Any future may be dropped at any await. The effect on the store is then unknown, and the caller resolves
///   it by retrying or releasing with the same owner (I7).
/// * Every request of a call is bounded in time by the backend's own operation timeout.
/// * An error reports [`Effect::None`](crate::Effect::None) only if the store provably did not change.
///
/// # Readers and permits
/// Both are optional. A store without readers refuses shared locks, and the client builds permits from exclusive leases.
/// `Mode::admit` decides who enters, from the holders and the earlier entries of the queue. Keep `Claim::mode` in each entry, and
/// wake every waiter whose turn has come.
///
/// | | Readers | Permits |
/// |---|---|---|
/// | Declare | `Profile::shared` and `reader_keep_for` | `Facets::grants_permits` |
/// | The rules | `ReaderList`, in place of `Record` | those of `Facets::grants_permits`; `Semaphore` has the names |
/// | Stored as | one record with one token, and a list with each reader's expiry | an exclusive lease per permit |
/// | A client without the mode | sees a writer | shares the limit, and waits with the lease of the queue's name |
///
/// `Profile::refuse` rejects `Mode::Permits`, so check such a request with `refuse_ttl`. In a renewal or a release, `Claim::mode` is
/// only a hint. The suite holds `shared` to these rules once the store declares `reader_keep_for` or grants permits.
///
/// # Errors
/// Contention and loss are ordinary results. An error means that the operation did not produce a result, and
/// its effect says whether the store may have changed:
///
/// | [`ErrorKind`](crate::ErrorKind) | effect | when |
/// |---|---|---|
/// | `Unsupported`, `ConfigInvalid` | none | the profile or a limit rejected the request before it was sent |
/// | `Closed` | none | after [`LeaseBackend::close`] |
/// | `Corrupt` | none | another program or a newer leasehold wrote the record; it is not modified |
/// | `TokenRegression` | none, or unknown if a grant was written and withdrawn | the store cannot issue a larger token |
/// | `PermissionDenied` | none, or unknown if an earlier step succeeded | the credentials are rejected or lack a permission |
/// | `Unavailable` | none if the request provably was not applied, otherwise unknown | no connection, or the store is loading, busy or full |
/// | `Timeout` | unknown, or none if the request was never sent | the backend's own timeout elapsed |
/// | `Other` | unknown, unless proven otherwise | anything else |
#[async_trait]
pub trait LeaseBackend: Debug + Send + Sync + 'static {
    /// Returns the store's guarantees and limits. They never change for a given backend value.
    fn profile(&self) -> &Profile;

    /// Tries once to acquire a name, in one atomic store operation.
    ///
    /// # Behaviour
    /// * Idempotent per owner: a retry by the same owner returns the same token and resets the expiry in the
    ///   same step. After a grant has expired, even its former owner gets a new grant with a larger token,
    ///   because another owner may have held the name in between.
    /// * A refused [`Admission::Try`](crate::Admission::Try) leaves no state in the store.
    /// * The grant's token is larger than `token_floor`.
    /// * A request that [`Profile::refuse`] rejects never reaches the store.
    ///
    /// # Errors
    /// Any kind in the [table](LeaseBackend#errors). If the effect is unknown, the name may have been
    /// granted, or may be granted later.
    ///
    /// # Cancel safety
    /// If the future is dropped, the attempt may still be applied, now or slightly later, and the grant can
    /// remain until its TTL expires. Retry or release with the same owner.
    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError>;

    /// Renews a batch of at most [`Profile::batch_max`] grants. Returns one result per renewal, in the order
    /// of `renewals`.
    ///
    /// # Behaviour
    /// * Never creates a grant, and never extends one that has expired by the store's clock. On a store with an
    ///   [`expiry_lag`](Profile::expiry_lag), a renewal that found the grant unexpired may take effect later, unless the name
    ///   has changed since. The caller must discard a result that arrives after its deadline (I6).
    /// * A store with value tokens writes a larger `token_floor` to the record and the floor in the same
    ///   step.
    ///
    /// # Errors
    /// Each renewal has its own result, even if all were sent in one call that failed. An error can be of any
    /// kind in the [table](LeaseBackend#errors). If the effect is unknown, the grant may have been extended.
    /// A loss is reported as a result, never as an error.
    ///
    /// # Cancel safety
    /// If the future is dropped, each grant may or may not have been extended. No grant is ended or created.
    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>>;

    /// Ends one owner's grant, whatever its state. Never affects another owner's grant.
    ///
    /// # Behaviour
    /// * Releasing a claim that was never granted, or is no longer held, is not an error.
    /// * With `keep_for`, the name stays unavailable for that long, without an owner.
    ///
    /// # Errors
    /// Any kind in the [table](LeaseBackend#errors) except `TokenRegression`; `Unsupported` if `keep_for` is
    /// set and the profile does not declare it. If the effect is unknown, the grant may have been ended.
    ///
    /// # Cancel safety
    /// If the future is dropped, the grant may remain until its TTL expires. Releasing again is always safe.
    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError>;

    /// Reads the current state of a name, without changing it.
    ///
    /// # Errors
    /// Any kind in the [table](LeaseBackend#errors) except `Unsupported` and `TokenRegression`. The effect is
    /// always none.
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError>;

    /// Creates a waiter after a refused attempt. When this returns, the waiter is subscribed to notifications
    /// that the name of `request` may be free. On a store with [`Order::Fifo`](crate::Order::Fifo), a client that has
    /// just waited for the name also calls this before its first attempt, and ignores an error.
    ///
    /// Before each wait, the caller makes another attempt, after the waiter was created, and is refused. A
    /// store therefore needs to announce the end of a grant only if it refused an attempt in the meantime.
    /// These attempts all use the same owner. A store with a queue keeps the waiter's entry across them,
    /// until the waiter is dropped or its owner is granted the name.
    ///
    /// # Errors
    /// As [`LeaseBackend::acquire`], except for `TokenRegression`. No grant is made, so the effect is none.
    ///
    /// # Cancel safety
    /// Dropping the future is like dropping the waiter: it only cancels a subscription or a queue entry.
    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError>;

    /// Returns the store's optional capabilities.
    fn facets(&self) -> Facets<'_>;

    /// Shuts down connections and background tasks gracefully. Idempotent; later calls fail with
    /// [`ErrorKind::Closed`](crate::ErrorKind::Closed). Grants are not released. Never fails: anything that
    /// cannot be shut down gracefully is dropped.
    ///
    /// # Cancel safety
    /// If the future is dropped, the backend still rejects new calls, and connections may close slightly
    /// later. It is safe to call again.
    async fn close(&self);
}

const _: fn(&dyn LeaseBackend) = |_| {};

/// Signals when to retry an acquire. One waiter is created for each acquire that waits.
///
/// # Contract
/// * Latching: a notification since the waiter was created, or since `wait` last returned, makes the next
///   `wait` return at once (I9, `wait/wake_between_attempt_and_wait_is_kept`).
/// * `wait` returns no later than after `seen.remaining`, and may return early.
/// * Dropping it unsubscribes, and removes its queue entry in the background.
#[async_trait]
pub trait Waiter: Debug + Send {
    /// Waits until a retry may succeed. Never fails: if the store can no longer send notifications, it
    /// returns early and the next attempt reports the error.
    ///
    /// # Cancel safety
    /// Dropping the future loses no notification: the next `wait` returns at once.
    async fn wait(&mut self, seen: &Contention);

    /// The longest possible delay between the name becoming free and the last `wait` returning: zero if the
    /// store sent a notification. `None` if the wait ended on its own timer, in which case its whole duration
    /// counts. Used for `leasehold_watch_lag_seconds`.
    fn lag(&self) -> Option<std::time::Duration> {
        None
    }

    /// Whether the name was held, or another waiter was first, when this waiter joined the queue. The client may then call
    /// `wait` without an attempt before it, and `wait` must return when it is this waiter's turn.
    fn is_blocked(&self) -> bool {
        false
    }

    /// Whether the store's queue reported this waiter's turn during the last `wait`. If attempts on the free name are
    /// refused all the same, the client replaces the waiter, so that its entry cannot block the name.
    fn is_first(&self) -> bool {
        false
    }

    /// Leaves the store's queue and waits for the confirmation, which dropping cannot do. Called when a wait ends without a
    /// grant, also by a cancellation, and before the waiter is replaced. It should [retry](crate::backend::Retry) through an
    /// outage: the client lists it as a pending write, and drops the waiter after six seconds at the latest.
    async fn leave(&mut self) {}
}

/// A store's optional capabilities. Non-exhaustive: fields will be added.
#[derive(Clone, Copy, Default, Debug)]
#[non_exhaustive]
pub struct Facets<'a> {
    /// Administrative operations.
    pub admin: Option<&'a dyn LeaseAdmin>,
    /// Fenced values, which reject writes with a stale token.
    pub fenced: Option<&'a dyn FencedStore>,
    /// Checks of the store's configuration.
    pub examine: Option<&'a dyn Examine>,
    /// Operations that a migration needs.
    pub movable: Option<&'a dyn super::movable::Movable>,
    /// Operations that a quorum needs to restore a node that has lost its data.
    pub member: Option<&'a dyn super::member::Member>,
    /// The server's identity, on a store that can lose grants in a restart or a failover.
    pub forgetful: Option<&'a dyn super::incarnation::Forgetful>,
    /// A table for the audit trail.
    pub audit: Option<&'a dyn crate::AuditLog>,
    /// Reads and notifications for several names at once.
    pub observe: Option<&'a dyn crate::Observe>,
    /// The downgrade of a writer to a reader.
    pub convert: Option<&'a dyn crate::Convert>,
    /// Who is in a name's queue.
    pub waiters: Option<&'a dyn super::waiters::ListWaiters>,
    /// The latest grants, including those that have ended.
    pub last_grants: Option<&'a dyn super::last_grants::LastGrants>,
    /// The pages that clients clean up by themselves.
    pub sweep: Option<&'a dyn super::sweep::Sweep>,
    /// Whether `acquire` and `waiter` take [`Mode::Permits`](crate::Mode::Permits). Otherwise the client takes permits one by
    /// one. Both kinds of client may share a semaphore, so one atomic step must do all of this:
    ///
    /// 1. If the owner holds as many of the permits as it asks for, restart their TTLs and grant them again.
    /// 2. Compare [`AcquireRequest::limit_record`]. A change of that value either precedes the step, or finds its permits.
    /// 3. Decide by [`Mode::admit`](crate::Mode::admit). The [holder](crate::Semaphore::first_waiter) of the request's name
    ///    precedes its queue.
    /// 4. Grant each permit as an exclusive lease of the owner, and remove the owner's queue entry. The first permit has the
    ///    holder information, and the others should have [`AcquireRequest::further_info`].
    ///
    /// A refusal shows the permit that expires first, and [`Contention::largest_ahead`]. The release of a permit whose claim
    /// has the mode, and the removal of an entry, notify at least the first waiter.
    pub grants_permits: bool,
    /// Whether the client may rely on [`Grant::is_unrivalled`](crate::Grant::is_unrivalled). A name's lock and its permits
    /// exclude each other because the client looks for the other kind after each grant. That takes one more read, unless the
    /// store has looked. Any write that the store's look has missed must be followed only by reads that show the grant.
    ///
    /// A wrapper passes this on only if all its leases and fenced values are those of one store, under the same names.
    pub checks_rivals: bool,
    /// How many calls the backend serves at a time: the size of its pool, or what it can send at once without slowing the
    /// store down. A client has twice as many attempts of several calls under way, and queues the others. `None` counts as 32.
    pub concurrent_calls: Option<usize>,
    /// For a migration, the store that clients currently rely on. For inspection only.
    pub serving: Option<&'a dyn LeaseBackend>,
    /// The list of a backend that has pending writes of its own. Its clients put theirs on it too, so that their exit waits for both.
    pub pending: Option<&'a std::sync::Arc<crate::types::pending::PendingWrites>>,
    /// Takes the place of `forgetful` in a client's backend.
    pub recovery: Option<&'a dyn super::incarnation::RecoveryDelay>,
}

/// Administrative operations. None of them changes a grant without comparing it first.
///
/// Errors are those of the [table](LeaseBackend#errors).
#[async_trait]
pub trait LeaseAdmin: Debug + Send + Sync {
    /// Returns one page of the taken names that start with `prefix`, sorted, beginning after `page.after`.
    ///
    /// # Errors
    /// As [`LeaseBackend::inspect`]; the effect is always none.
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    async fn list(&self, prefix: &str, page: &Page) -> Result<Vec<Inspection>, BackendError>;

    /// Ends the grant of `request.name` if its token is still `request.token`, and raises the name's floor
    /// above that token. Records the operator and the reason, which the old holder receives at its next
    /// renewal, if the request [needs a note](ForceRelease::needs_note).
    ///
    /// # Errors
    /// As [`LeaseBackend::release`]. If the effect is unknown, inspect the name or retry: a grant with
    /// another token is not affected.
    ///
    /// # Cancel safety
    /// If the future is dropped, the grant may or may not have been ended. The record and the floor change
    /// atomically with it.
    async fn force_release(&self, request: &ForceRelease) -> Result<Released, BackendError>;

    /// Raises the floor of one name, or of all names if `name` is `None`, so that later tokens are larger
    /// than `token`. A smaller `token` has no effect. A migration uses this to seal and reopen a store
    /// ([`Movable`](crate::contract::movable::Movable)).
    ///
    /// # Errors
    /// `Unsupported` (effect none) if the store has native tokens and cannot enforce a floor; otherwise any
    /// kind. If the effect is unknown, the floor may have been raised. Safe to retry.
    ///
    /// # Cancel safety
    /// If the future is dropped, the floor may have been raised. It is never lowered.
    async fn raise_floor(&self, name: Option<&LeaseName>, token: Token) -> Result<(), BackendError>;

    /// Raises the epoch by one, above every token that this store has granted, and returns the new epoch. Use
    /// it after restoring the store from a backup. It reopens a store that a migration has sealed, so applications call
    /// `leasehold::raise_epoch`, which refuses such a store.
    ///
    /// # Errors
    /// `TokenRegression` (effect none) if the epochs are exhausted; otherwise any kind. If the effect is
    /// unknown, the epoch may have been raised. A retry raises it again, which is harmless.
    ///
    /// # Cancel safety
    /// If the future is dropped, the epoch may have been raised.
    async fn raise_epoch(&self) -> Result<u64, BackendError>;

    /// Returns when the store's epoch survives a crash. If the server cannot make it so, records it as the
    /// [volatile epoch](LeaseAdmin::volatile_epoch) instead. The default suits a store whose raises are durable by themselves.
    ///
    /// # Errors
    /// Any kind. The epoch may then be neither durable nor recorded. Safe to retry.
    ///
    /// # Cancel safety
    /// If the future is dropped, the same holds.
    async fn persist_epoch(&self) -> Result<(), BackendError> {
        Ok(())
    }

    /// The epoch that [`LeaseAdmin::persist_epoch`] could not make durable, or 0. A new client with a lower `min_epoch` is granted
    /// nothing. It does no I/O: the backend reads it when it connects.
    fn volatile_epoch(&self) -> u64 {
        0
    }

    /// Removes the leftover records of free names, and returns their number. The step that removes a record
    /// also raises the floor of all names to its token, so tokens never decrease. Taken names and fenced
    /// values are kept.
    ///
    /// The default removes nothing: it suits a store whose records are deleted on release, or expire.
    ///
    /// # Errors
    /// Any kind. If the effect is unknown, some records may be gone: a retry removes the rest.
    ///
    /// # Cancel safety
    /// If the future is dropped, some records may be gone. No lease is touched.
    async fn collect_garbage(&self) -> Result<u64, BackendError> {
        Ok(0)
    }

    /// False if the store never deletes a record, so that garbage collection frees nothing.
    fn can_delete(&self) -> bool {
        true
    }

    /// The number of names that have a lease record, whether taken or free, for `leasehold doctor`. It may stop counting at
    /// `enough`. The default is `None`, which suits a store that removes the records of free names by itself.
    ///
    /// # Errors
    /// As [`LeaseAdmin::list`].
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    async fn count_names(&self, enough: u64) -> Result<Option<u64>, BackendError> {
        let _ = enough;
        Ok(None)
    }

    /// Removes the high-water mark and the fenced values of `name` if the mark equals `mark`, in one atomic step, and returns
    /// whether it did. The name then accepts any token again, so use [`LeaseClient::forget_values`](crate::LeaseClient::forget_values)
    /// for a name of your own.
    ///
    /// The default removes nothing.
    ///
    /// # Errors
    /// Any kind. If the effect is unknown, either both the mark and the values are gone, or neither.
    ///
    /// # Cancel safety
    /// If the future is dropped, both may be gone.
    async fn forget_fenced(&self, name: &LeaseName, mark: Token) -> Result<bool, BackendError> {
        let _ = (name, mark);
        Ok(false)
    }

    /// Creates the schema, directory or prefix if it is missing.
    ///
    /// # Errors
    /// `PermissionDenied` if the credentials may not create it, `ConfigInvalid` if something else is in its
    /// place; otherwise any kind. If the effect is unknown, part of it may exist, and a retry creates the
    /// rest.
    ///
    /// # Cancel safety
    /// If the future is dropped, part of it may have been created. No lease is affected.
    async fn prepare(&self) -> Result<(), BackendError>;

    /// Checks that the store responds.
    ///
    /// # Errors
    /// The reason why the store did not respond. The effect is always none.
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    async fn probe(&self) -> Result<(), BackendError>;
}

/// A forced release: compare-and-delete by token.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ForceRelease {
    /// The name.
    pub name: LeaseName,
    /// The token that the caller saw. A grant with another token is not affected.
    pub token: Token,
    /// Among [shared](crate::HolderView::is_shared) holders with this token, the only one to release. `None` releases them all.
    pub fingerprint: Option<String>,
    /// How long the name stays unavailable after the release. With
    /// [`Profile::reader_keep_for`](crate::Profile::reader_keep_for), readers that remain go on and can be joined, and the name
    /// is kept after the last of them for the rest of this time. Only a request without a `fingerprint` shortens that.
    pub keep_for: Duration,
    /// The operator who forces the release.
    pub by: String,
    /// The reason for the release.
    pub reason: String,
    /// Whether a holder may ask for `by` and `reason`. The release of a [detached lease](crate::Lock::acquire_detached) needs
    /// no such note. It should write nothing that a full store refuses, or that delays the clean-up of the name.
    pub needs_note: bool,
    /// The boot clock just before the call.
    pub sent_at: crate::BootTime,
}

impl ForceRelease {
    /// A forced release that keeps the name for `keep_for`.
    /// [`LeaseClient::force_release`](crate::LeaseClient::force_release) works out the time that prevents an overlap.
    pub fn new(
        name: LeaseName,
        token: Token,
        by: impl Into<String>,
        reason: impl Into<String>,
        keep_for: Duration,
        sent_at: crate::BootTime,
    ) -> Self {
        let (by, reason) = (by.into(), reason.into());
        ForceRelease { name, token, fingerprint: None, keep_for, by, reason, needs_note: true, sent_at }
    }
}

/// Selects one page of a sorted list.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Page {
    /// The page starts after this name.
    pub after: Option<LeaseName>,
    /// The maximum number of entries.
    pub limit: usize,
}

impl Page {
    /// The largest page size.
    pub const LIMIT_MAX: usize = 1000;

    /// The first page.
    pub fn first() -> Self {
        Page { after: None, limit: Self::LIMIT_MAX }
    }

    /// The page after `name`.
    pub fn after(name: LeaseName) -> Self {
        Page { after: Some(name), limit: Self::LIMIT_MAX }
    }
}

/// Values that reject writes with a stale token. The store acts as the protected resource, and keeps these
/// values separately from the leases.
///
/// A token is accepted if it is at least the name's high-water mark, the highest token accepted so far. The
/// mark is updated atomically with the write.
///
/// A stale token is a result ([`Fenced::Stale`]), not an error. Errors are those of the
/// [table](LeaseBackend#errors).
#[async_trait]
pub trait FencedStore: Debug + Send + Sync {
    /// Raises the name's high-water mark to `token`.
    ///
    /// # Errors
    /// Any kind except `Unsupported` and `TokenRegression`. If the effect is unknown, the high-water mark may
    /// have been raised. Safe to retry.
    ///
    /// # Cancel safety
    /// If the future is dropped, the high-water mark may have been raised.
    async fn advance(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError>;

    /// Writes a value under the token. Keys have 1 to 512 bytes, values at most 64 KiB.
    ///
    /// # Errors
    /// `ConfigInvalid` (effect none) for a key or value of invalid size; otherwise as
    /// [`FencedStore::advance`]. If the effect is unknown, either both the high-water mark and the value were
    /// written, or neither.
    ///
    /// # Cancel safety
    /// If the future is dropped, either both the high-water mark and the value were written, or neither.
    async fn put(
        &self,
        name: &LeaseName,
        key: &str,
        value: &[u8],
        token: Token,
    ) -> Result<Fenced, BackendError>;

    /// Reads a value and the token that wrote it.
    ///
    /// # Errors
    /// As [`LeaseBackend::inspect`]; the effect is always none.
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    async fn get(&self, name: &LeaseName, key: &str) -> Result<Option<FencedValue>, BackendError>;

    /// Lists the keys that start with `prefix`, sorted.
    ///
    /// # Errors
    /// As [`FencedStore::get`].
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    async fn list(&self, name: &LeaseName, prefix: &str) -> Result<Vec<String>, BackendError>;

    /// Deletes all values under the name, and keeps its high-water mark.
    ///
    /// # Errors
    /// As [`FencedStore::advance`]. If the effect is unknown, the values may be gone.
    ///
    /// # Cancel safety
    /// If the future is dropped, the values may be gone. The high-water mark is never lowered.
    async fn purge(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError>;

    /// As [`FencedStore::get`]. If `name` has no high-water mark and its lease is free, a store may first write `value`, in place
    /// of a client that would take that lease to do so.
    ///
    /// The write uses up the lease's next token, so it fences former holders and no later one. It must be atomic with the check
    /// that there is no mark.
    async fn get_or_put(
        &self,
        name: &LeaseName,
        key: &str,
        _value: &[u8],
    ) -> Result<Option<FencedValue>, BackendError> {
        self.get(name, key).await
    }

    /// Whether two reads can be sent at once now. False if the second would open a connection, which takes longer than waiting.
    fn overlaps_reads(&self) -> bool {
        false
    }

    /// As [`FencedStore::get`], for a caller that has just sent an acquire of `lease`, and has no answer yet. A store that executes
    /// requests in their order can save it a round trip.
    ///
    /// The token is evidence of that order: if it is that of a grant of `lease`, the value was read after that grant was written.
    /// `None` if the store has no such evidence.
    async fn get_after_grant(
        &self,
        _name: &LeaseName,
        _key: &str,
        _lease: &LeaseName,
    ) -> Result<Option<(FencedValue, Token)>, BackendError> {
        Ok(None)
    }

    /// Offered by a store in which [`FencedStore::advance`] rewrites all of a name's values.
    fn conditional(&self) -> Option<&dyn ConditionalPut> {
        None
    }
}

/// A write that needs no [`FencedStore::advance`] before its read.
#[async_trait]
pub trait ConditionalPut: Send + Sync {
    /// As [`FencedStore::put`], if the key still has the value that was `seen`. `None` if it has another one.
    async fn put_if(
        &self,
        name: &LeaseName,
        key: &str,
        seen: Option<&FencedValue>,
        value: &[u8],
        token: Token,
    ) -> Result<Option<Fenced>, BackendError>;
}

/// The result of a fencing check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fenced {
    /// The token is at least the high-water mark, and the operation was applied.
    Accepted,
    /// The token is below the high-water mark, and nothing was changed.
    Stale(Stale),
}

impl Fenced {
    /// This outcome as a `Result`.
    ///
    /// # Errors
    /// [`Stale`] if the token was refused.
    pub fn accepted(self) -> Result<(), Stale> {
        match self {
            Fenced::Accepted => Ok(()),
            Fenced::Stale(stale) => Err(stale),
        }
    }
}

/// A stale token: the resource has already accepted a larger one.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "stale fencing token {presented}: the resource has seen {highest}; the lease has a newer holder, and \
     nothing was written"
)]
pub struct Stale {
    /// The token that was presented.
    pub presented: Token,
    /// The highest token seen.
    pub highest: Token,
}

crate::debug_as_display!(Stale);

/// A value of a [`FencedStore`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FencedValue {
    /// The stored bytes.
    pub value: Vec<u8>,
    /// The token that wrote the value.
    pub token: Token,
}

/// Longest key of a [`FencedStore`], in bytes.
pub const FENCED_KEY_BYTES_MAX: usize = 512;
/// Largest value of a [`FencedStore`], in bytes.
pub const FENCED_VALUE_BYTES_MAX: usize = 64 * 1024;

/// Checks the size of a key and a value, for implementors of [`FencedStore`].
///
/// # Errors
/// [`ErrorKind::ConfigInvalid`](crate::ErrorKind::ConfigInvalid) with
/// [`Effect::None`](crate::Effect::None).
pub fn refuse_fenced(backend: &'static str, key: &str, value: &[u8]) -> Result<(), BackendError> {
    let message = if key.is_empty() || key.len() > FENCED_KEY_BYTES_MAX {
        format!(
            "a key has 1 to {FENCED_KEY_BYTES_MAX} bytes and this one has {}; nothing was written",
            key.len()
        )
    } else if value.len() > FENCED_VALUE_BYTES_MAX {
        format!(
            "a value has at most {FENCED_VALUE_BYTES_MAX} bytes and this one has {}; nothing was written",
            value.len()
        )
    } else {
        return Ok(());
    };
    // why: refused before anything was sent.
    Err(BackendError::refusal(crate::ErrorKind::ConfigInvalid, backend, "put", message))
}
