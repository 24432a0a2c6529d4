//! A semaphore's limit, which is a fenced value.
//!
//! An attempt compares it with or after the grant of a permit. To change it, a client writes the value and then inspects the
//! permits. One of the two sees the other's write, so no permit is held that the current limit does not count.
//!
//! Garbage collection removes the record by the same handshake, and a client that finds none gives its permit back. The
//! mark goes too, so a write of an earlier guard that is still under way can create the record again. No permit is held
//! without a record, so any limit is right then, and the next guard fences such writes again. This assumes that two guards'
//! writes of different limits are not both delayed past their leases and the removal. A limit that is *set* would outlast
//! its reset that way, so the record stays if such a write was ever left unconfirmed.
//!
//! Where [the store can](FencedStore::get_or_put), it writes a first limit itself, under the guard's next token. A lower token
//! would not do: after a removal, one delayed write would then replace a limit that is in use.

use std::time::Duration;

use futures_util::future::try_join;

use super::{Error, InvalidLock, Lock, names_of};
use crate::engine::acquire::{FIRST_WAIT, Waiting};
use crate::kit::call_context::end_attempt;
use crate::kit::limit::{Caller, Limit, Reset};
use crate::{
    AcquireError, BackendError, BootTime, Contention, Effect, ErrorKind, Fenced, FencedStore, FencedValue,
    HoldMode, HolderInfo, HolderView, Inspection, Lease, LeaseClient, LeaseName, PollWaiter, Semaphore,
    Settings, TryAcquire, Waiter,
};

const CURRENT: &str = Semaphore::LIMIT_KEY;
/// A copy of the last limit that was set or reset, which says whether its write is unconfirmed.
const LAST_SET: &str = "set";
/// How many turns at the guard a refused caller gives a waiter to store another limit. Other callers take turns too.
/// They count from its arrival, so that its own wait for the guard does not make a try later.
const GUARD_TURNS: u32 = 10;

/// What garbage collection did with a limit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::recipes) enum Collected {
    Removed,
    InUse,
    /// The store removes no marks, so other limits are not worth the attempt.
    StoreCannot,
}

/// The stored limit of one semaphore.
pub(in crate::recipes) struct LimitRecord {
    client: LeaseClient,
    pub(in crate::recipes) semaphore: Semaphore,
    /// The name of the record, and of the lease that guards changes to it.
    name: LeaseName,
}

impl LimitRecord {
    pub(in crate::recipes) fn new(client: &LeaseClient, name: &LeaseName) -> Result<Self, Error> {
        let semaphore = Semaphore(names_of(name)?);
        let record = LimitRecord { client: client.clone(), name: semaphore.limit(), semaphore };
        record.values()?;
        Ok(record)
    }

    fn values(&self) -> Result<&dyn FencedStore, BackendError> {
        self.client.values_for("a semaphore")
    }

    async fn read(&self) -> Result<Option<Limit>, BackendError> {
        Ok(self.parse(self.get(CURRENT).await?)?.map(|(limit, _)| limit))
    }

    async fn get(&self, key: &str) -> Result<Option<FencedValue>, BackendError> {
        self.client.bounded("acquire", Effect::None, self.values()?.get(&self.name, key)).await
    }

    /// The current record, which is `first` if there was none and the store can write it without the guard.
    async fn get_or_put(&self, first: Limit) -> Result<Option<FencedValue>, BackendError> {
        let first = first.encoded();
        let call = self.values()?.get_or_put(&self.name, CURRENT, &first);
        match self.client.bounded("acquire", Effect::Unknown, call).await {
            // A login that may only read the record can still use it.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => self.get(CURRENT).await,
            found => found,
        }
    }

    /// A stored limit, and the bytes that an attempt compares.
    fn parse(&self, value: Option<FencedValue>) -> Result<Option<(Limit, Vec<u8>)>, BackendError> {
        let parse = |text: Vec<u8>| Limit::decoded(&text).map(|limit| (limit, text));
        value.map(|value| parse(value.value).ok_or_else(|| self.client.unreadable(&self.name))).transpose()
    }

    /// The limit for `caller`, and its bytes. Stores the caller's own if the semaphore is [unused](Self::is_unused) or was just
    /// reset.
    pub(super) async fn settle(&self, caller: Caller) -> Result<(Limit, Vec<u8>), Error> {
        let give_up = self.guard_deadline();
        let mut backoff = PollWaiter::new(self.client.0.watchdog.context());
        let (arrived, mut patient_until) = (self.client.now(), None);
        loop {
            let began = self.client.now();
            let found = match self.parse(self.get_or_put(Limit::plain(caller.limit)).await?)? {
                Some(stored) if stored.0.admits(caller) => return Ok(stored),
                other => other.map(|(found, _)| found),
            };
            let mut changing = Duration::ZERO;
            let adopt = async |guard: &Lease, old: Option<Limit>| {
                let entered = self.client.now();
                let adopted = self.adopt(guard, old, caller).await;
                changing = self.client.now().since(entered);
                adopted
            };
            let adopted = self.guarded(adopt).await;
            if caller.is_arriving && matches!(adopted, Err(Error::LimitMismatch { .. })) {
                let now = self.client.now();
                // A change that was begun and undone would double the measure of a turn.
                let turns = now.since(began + changing) * GUARD_TURNS;
                // A waiter that has only just joined sleeps before it even learns of this limit.
                let until = (arrived + turns).max(now + FIRST_WAIT + turns / 2).min(give_up);
                if self.outwait_queue(caller, *patient_until.get_or_insert(until)).await? {
                    continue;
                }
            }
            if let Some(limit) = adopted? {
                // If the stored bytes differ, the attempt is outdated once more.
                return Ok((limit, limit.encoded()));
            }
            self.refuse_if_held(found, caller).await?;
            if self.client.now() >= give_up {
                return Err(self.contended().into());
            }
            // The guard's holder probably writes the same limit.
            end_attempt();
            backoff.wait(&Contention::default()).await;
        }
    }

    /// Refuses `caller` if permits are held under the limit that it `found`. That needs no guard, for which a burst of callers
    /// with the wrong limit would compete in no order, and for longer than their waits.
    async fn refuse_if_held(&self, found: Option<Limit>, caller: Caller) -> Result<(), Error> {
        let Some(found) = found.filter(|it| !it.is_changing && it.reset != Some(Reset::Open)) else {
            return Ok(());
        };
        // The permit may have been granted under a limit that was stored meanwhile.
        if !self.is_held_under(found).await? || self.read().await? != Some(found) {
            return Ok(());
        }
        Err(self.mismatch(caller, found))
    }

    fn mismatch(&self, caller: Caller, in_use: Limit) -> Error {
        Error::LimitMismatch {
            name: self.semaphore.0.name().clone(),
            requested: caller.limit,
            in_use: in_use.limit,
        }
    }

    /// Waits while only the queue or an outdated attempt keeps the limit in use: waiters may have joined under an earlier limit, and not have seen
    /// this one yet, and then need the guard to change it. Returns whether `caller` should try again.
    async fn outwait_queue(&self, caller: Caller, until: BootTime) -> Result<bool, BackendError> {
        let mut backoff = PollWaiter::new(self.client.0.watchdog.context());
        while self.client.now() < until {
            let began = self.client.now();
            let Some(found) = self.read().await?.filter(|found| !found.admits(caller)) else {
                return Ok(true);
            };
            if self.is_held_under(found).await? {
                // A waiter may have stored the caller's limit first.
                return Ok(self.read().await? != Some(found));
            }
            if self.is_unused(found, true).await? {
                return Ok(true);
            }
            // A clock that stood still during these requests is a test's, on which the pause might never end.
            if self.client.now() == began {
                break;
            }
            end_attempt();
            backoff.wait(&Contention::new(None, Some(until.since(self.client.now())))).await;
            if self.client.now() >= until {
                // The waiters may have woken during the last pause.
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn guard_settings(&self) -> Settings {
        Settings::new().ttl(self.client.profile().ttl_max).of_internal_lease(self.client.profile())
    }

    /// The end of a wait for the guard. It outlasts a dead client's guard, and a series of other changes.
    fn guard_deadline(&self) -> BootTime {
        self.client.now() + self.guard_settings().ttl + self.client.0.operation_timeout
    }

    /// Runs `change` on the current record under the guard. None if another client holds that.
    #[allow(clippy::future_not_send)] // Send whenever `change` is
    async fn guarded<T>(
        &self,
        change: impl AsyncFnOnce(&Lease, Option<Limit>) -> Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        let settings = self.guard_settings();
        let guard = match Waiting::try_internal(&self.client, &self.name, &settings).await {
            Ok(TryAcquire::Granted(guard)) => guard,
            // The guard's short TTL is not the caller's, who tries again.
            Ok(TryAcquire::Held(_)) | Err(AcquireError::GrantedTooLate { .. }) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let changed = async {
            // From here on, a delayed write of an earlier guard is rejected.
            self.accepted(self.values()?.advance(&self.name, guard.token())).await?;
            change(&guard, self.read().await?).await
        };
        let changed = changed.await;
        guard.release_unused().await;
        changed.map(Some)
    }

    async fn adopt(&self, guard: &Lease, old: Option<Limit>, caller: Caller) -> Result<Limit, Error> {
        let Caller { limit: wanted, is_arriving, .. } = caller;
        let new = Limit::plain(wanted);
        let Some(old) = old else { return self.write(guard, new).await };
        if old.reset == Some(Reset::Open) {
            let reset = Some(if is_arriving { Reset::Decided } else { Reset::Open });
            return self.write(guard, Limit { reset, ..old.changed_to(wanted) }).await;
        }
        let kept = Limit { is_changing: false, ..old };
        // The first check spares the holders a change that cannot succeed.
        let mut is_marked = old.is_changing;
        if !kept.admits(caller) && self.is_unused(old, is_arriving).await? {
            self.write(guard, Limit { is_changing: true, ..old }).await?;
            is_marked = true;
            if self.is_unused(old, is_arriving).await? {
                return self.write(guard, new).await;
            }
        }
        if is_marked {
            self.write(guard, kept).await?;
        }
        kept.admits(caller).then_some(kept).ok_or_else(|| self.mismatch(caller, old))
    }

    /// Stops counting the permits above a lowered limit once they are free. A later call makes up for a failure.
    pub(super) async fn forget_higher_limit(&self, known: Limit) {
        if known.lowered_from.is_none() || !matches!(self.is_free(known, known.limit).await, Ok(true)) {
            return;
        }
        let forget = async |guard: &Lease, old: Option<Limit>| match old {
            Some(old) if old.lowered_from.is_some() && self.is_free(old, old.limit).await? => {
                self.write(guard, Limit { lowered_from: None, ..old }).await.map(drop)
            }
            _ => Ok(()),
        };
        let _ = self.guarded(forget).await;
    }

    /// Removes the record if the semaphore is unused, and its limit was not set.
    pub(in crate::recipes) async fn collect(&self) -> Result<Collected, Error> {
        // The first check spares the holders a removal that cannot succeed.
        let began = self.client.now();
        if let Some(found) = self.read().await?
            && (found.is_set || !self.is_idle(found).await?)
        {
            return Ok(Collected::InUse);
        }
        // A caller that arrives during the removal has to wait, and the removal repeats this check.
        if self.client.now().since(began) * 4 > LeaseClient::OPERATION_TIMEOUT {
            return Ok(Collected::InUse);
        }
        let remove = async |guard: &Lease, old: Option<Limit>| self.remove(guard, old).await;
        Ok(self.guarded(remove).await?.unwrap_or(Collected::InUse))
    }

    async fn remove(&self, guard: &Lease, old: Option<Limit>) -> Result<Collected, Error> {
        if old.is_some_and(|old| old.is_set) || self.is_unconfirmed().await? {
            return Ok(Collected::InUse);
        }
        let mut is_unused = true;
        if let Some(old) = old {
            self.write(guard, Limit { is_changing: true, ..old }).await?;
            is_unused = self.is_idle(old).await?;
        }
        // After an unknown outcome the removal may still arrive, so the limit stays marked. The next guard settles it.
        let removed =
            if is_unused { self.client.forget_at(&self.name, guard.token()).await } else { Ok(false) };
        if let (Err(error), Some(old)) = (&removed, old)
            && error.effect() == Effect::None
        {
            self.write(guard, Limit { is_changing: false, ..old }).await?;
        }
        if removed? {
            return Ok(Collected::Removed);
        }
        if guard.check().is_err() {
            return Ok(Collected::InUse);
        }
        if let Some(old) = old {
            self.write(guard, Limit { is_changing: false, ..old }).await?;
        }
        Ok(if is_unused { Collected::StoreCannot } else { Collected::InUse })
    }

    /// Whether all permits are free and nobody waits. Without the record, locks would not yield to the waiters for permits.
    async fn is_idle(&self, limit: Limit) -> Result<bool, BackendError> {
        let queue = self.client.inspect(&self.semaphore.queue()).await?;
        Ok(!queue.is_taken() && queue.waiting.unwrap_or(0) == 0 && self.is_unused(limit, false).await?)
    }

    /// Whether all permits are free and, for a caller that `is_arriving`, nobody waits. A lock has no limit, so a queue behind
    /// one does not count.
    async fn is_unused(&self, limit: Limit, is_arriving: bool) -> Result<bool, BackendError> {
        // The queue comes first: a waiter takes its permit before it leaves the queue.
        if is_arriving {
            let queue = self.client.inspect(&self.semaphore.queue()).await?;
            if (queue.is_taken() || queue.waiting > Some(0)) && !Semaphore::is_lock_first(&queue) {
                return Ok(false);
            }
        }
        self.is_free(limit, 0).await
    }

    /// Whether permits are taken, and not by an attempt that has assumed another limit and will give them back.
    async fn is_held_under(&self, limit: Limit) -> Result<bool, BackendError> {
        let permits = self.client.inspect_many(&self.semaphore.permits(limit.span())).await?;
        let holders = || permits.iter().filter_map(Inspection::holder);
        let is_outdated = |it: &&HolderView| {
            it.info
                .meta()
                .any(|(key, assumed)| key == HolderInfo::LIMIT_KEY && assumed.parse() != Ok(limit.capacity()))
        };
        let outdated: Vec<&str> = holders().filter(is_outdated).map(|it| it.fingerprint.as_str()).collect();
        let leaves = |it: &HolderView| {
            let first = it.info.meta().find(|(key, _)| *key == HolderInfo::BUNDLE_KEY);
            outdated.contains(&first.map_or(it.fingerprint.as_str(), |(_, first)| first))
        };
        Ok(permits.iter().any(|permit| permit.is_taken() && !permit.holder().is_some_and(leaves)))
    }

    /// Whether all permits from index `first` on are free.
    async fn is_free(&self, limit: Limit, first: u32) -> Result<bool, BackendError> {
        let permits =
            self.client.inspect_many(&self.semaphore.permits(limit.span())[first as usize..]).await?;
        Ok(!permits.iter().any(Inspection::is_taken) || mutant!(LimitChangesWhileInUse))
    }

    async fn write(&self, guard: &Lease, limit: Limit) -> Result<Limit, Error> {
        self.write_key(guard, CURRENT, limit).await
    }

    async fn write_key(&self, guard: &Lease, key: &str, limit: Limit) -> Result<Limit, Error> {
        // The mark that would reject this write may have been collected.
        guard.check().map_err(|_| self.contended())?;
        self.accepted(self.values()?.put(&self.name, key, &limit.encoded(), guard.token())).await?;
        Ok(limit)
    }

    async fn accepted(
        &self,
        call: impl Future<Output = Result<Fenced, BackendError>> + Send,
    ) -> Result<(), BackendError> {
        match self.client.bounded("acquire", Effect::Unknown, call).await? {
            Fenced::Accepted => Ok(()),
            Fenced::Stale(_) => Err(self.contended()),
        }
    }

    fn contended(&self) -> BackendError {
        self.client.contended(
            self.semaphore.0.name(),
            "another client is changing the semaphore's limit, so a change by this call may not apply",
        )
    }

    /// Whether only the mark keeps a delayed write from setting the limit.
    async fn is_unconfirmed(&self) -> Result<bool, BackendError> {
        Ok(self.parse(self.get(LAST_SET).await?)?.is_some_and(|(set, _)| set.is_unconfirmed))
    }

    /// Writes both keys for an operator.
    async fn write_set(&self, guard: &Lease, new: Limit) -> Result<(), Error> {
        let was_unconfirmed = self.is_unconfirmed().await?;
        let is_unconfirmed = was_unconfirmed || new.is_set;
        self.write_key(guard, LAST_SET, Limit { is_unconfirmed, ..new }).await?;
        self.write(guard, new).await?;
        if is_unconfirmed && !was_unconfirmed {
            // The limit is set. After a failure here, its record is merely never collected.
            let _ = self.write_key(guard, LAST_SET, new).await;
        }
        Ok(())
    }

    /// Replaces the record by what `change` makes of it.
    async fn update(&self, change: impl Fn(Option<Limit>) -> Option<Limit> + Sync) -> Result<(), Error> {
        let give_up = self.guard_deadline();
        let mut backoff = PollWaiter::new(self.client.0.watchdog.context());
        let write = async |guard: &Lease, old: Option<Limit>| match change(old) {
            Some(new) => self.write_set(guard, new).await,
            None => Ok(()),
        };
        while self.guarded(write).await?.is_none() {
            if self.client.now() >= give_up {
                return Err(self.contended().into());
            }
            backoff.wait(&Contention::default()).await;
        }
        Ok(())
    }
}

impl LeaseClient {
    /// Sets the limit of the [semaphore](Lock::limit) `name`, also while it is in use. Until
    /// [`LeaseClient::reset_limit`], it applies to all callers, whatever limit they give.
    ///
    /// Waiters notice a higher limit within 2 s. A lower one stops no holder: nobody is admitted until enough have left.
    /// Zero pauses the semaphore. A caller that needs more permits than `limit` waits for a higher one, and lets others pass.
    ///
    /// # Errors
    /// [`Error::Invalid`] before any write, or the store's error.
    ///
    /// # Cancel safety
    /// If the future is dropped, the limit may have been set.
    pub async fn set_limit(&self, name: &LeaseName, limit: u32) -> Result<(), Error> {
        if limit > Lock::LIMIT_MAX {
            return Err(InvalidLock::Limit { limit }.into());
        }
        let set = |old: Option<Limit>| {
            let of_callers = old.and_then(Limit::given);
            let old = old.unwrap_or_default();
            Some(Limit { is_set: true, is_paused: limit == 0, of_callers, ..old.changed_to(limit.max(1)) })
        };
        LimitRecord::new(self, name)?.update(set).await
    }

    /// Ends the effect of [`LeaseClient::set_limit`], and restores the callers' limit. The next caller to arrive may give a new
    /// one, also while the semaphore is in use. Later callers must agree with it.
    ///
    /// # Errors
    /// As [`LeaseClient::set_limit`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the limit may have been reset.
    pub async fn reset_limit(&self, name: &LeaseName) -> Result<(), Error> {
        let reset = |old: Limit| match old.is_set {
            true => Limit { reset: Some(Reset::Open), ..old.changed_to(old.without_override()) },
            false => old,
        };
        LimitRecord::new(self, name)?.update(|old| old.map(reset)).await
    }

    /// The current limit of the [semaphore](Lock::limit) `name`, and whether it was [set](LeaseClient::set_limit). None if
    /// the name was never used as a semaphore, or its limit was [collected](LeaseClient::collect_garbage).
    ///
    /// # Errors
    /// The backend's error, or a timeout.
    pub async fn limit_of(&self, name: &LeaseName) -> Result<Option<(u32, bool)>, BackendError> {
        Ok(self.stored_limit(name).await?.map(|limit| (limit.capacity(), limit.is_set)))
    }

    /// If `lease` is a permit, its index and the callers' limit, or one if that is unknown. A plain lock can have a name of the same form.
    pub(crate) async fn as_permit(&self, lease: &LeaseName) -> Result<Option<(u32, u32)>, BackendError> {
        let Some((name, HoldMode::Permit, index)) = lease.slot() else { return Ok(None) };
        Ok(self.stored_limit(&name).await?.map(|limit| (index, limit.given().unwrap_or(1))))
    }

    async fn stored_limit(&self, name: &LeaseName) -> Result<Option<Limit>, BackendError> {
        let Ok(record) = LimitRecord::new(self, name) else { return Ok(None) };
        record.read().await
    }

    /// Reads the state of each permit of the [semaphore](Lock::limit) `name`. The result has as many entries as the
    /// current limit, or one in a pause, followed by the permits above a lowered limit that are still taken. It has none if the name was
    /// never used as a semaphore. A waiter waits for any permit, so each entry counts all waiters.
    ///
    /// # Errors
    /// The backend's error, or a timeout.
    pub async fn inspect_permits(&self, name: &LeaseName) -> Result<Vec<Inspection>, BackendError> {
        let Ok(record) = LimitRecord::new(self, name) else { return Ok(Vec::new()) };
        let Some(limit) = record.read().await? else { return Ok(Vec::new()) };
        let (queue, permits) = (record.semaphore.queue(), record.semaphore.permits(limit.span()));
        let (queue, permits) = try_join(self.inspect(&queue), self.inspect_many(&permits)).await?;
        let waiting = Semaphore::waiting(&queue);
        let shown = (0..).zip(permits).filter(|(index, permit)| *index < limit.limit || permit.is_taken());
        Ok(shown.map(|(_, permit)| Inspection { waiting, ..permit }).collect())
    }
}
