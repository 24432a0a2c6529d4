//! A semaphore's limit, which is a fenced value.
//!
//! A client reads it again after it has taken a permit. To change it, a client writes the value and then inspects the
//! permits. One of the two sees the other's write, so no permit is held that the current limit does not count.

use std::time::Duration;

use futures_util::future::try_join;
use serde::{Deserialize, Serialize};

use super::{Error, InvalidLock, Lock, names_of};
use crate::engine::acquire::{Waiting, readers};
use crate::kit::names::Names;
use crate::{
    BackendError, Contention, Effect, Fenced, FencedStore, Inspection, Lease, LeaseClient, LeaseName,
    PollWaiter, Settings, TryAcquire, Waiter,
};

const CURRENT: &str = "limit";
/// A copy of the last limit that was set or reset. Release 4ac1830 drops the fields that it does not know from the other key.
const LAST_SET: &str = "set";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Limit {
    pub(super) limit: u32,
    is_changing: bool,
    /// It was [set](LeaseClient::set_limit), and applies whatever limit a caller gives.
    #[serde(default)]
    pub(super) is_set: bool,
    /// The earlier, higher limit, while permits above the current one may be held.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) lowered_from: Option<u32>,
}

impl Limit {
    /// Whether a caller that gives `limit` can use this one.
    pub(super) fn admits(self, limit: u32) -> bool {
        !self.is_changing && (self.is_set || self.limit == limit)
    }

    /// The number of permits that may be held.
    fn span(self) -> u32 {
        self.lowered_from.unwrap_or(0).max(self.limit)
    }
}

/// The stored limit of one semaphore.
pub(super) struct LimitRecord<'a> {
    client: &'a LeaseClient,
    values: &'a dyn FencedStore,
    pub(super) names: Names,
    /// The name of the record, and of the lease that guards changes to it.
    name: LeaseName,
}

impl<'a> LimitRecord<'a> {
    pub(super) fn new(client: &'a LeaseClient, name: &LeaseName) -> Result<Self, Error> {
        let names = names_of(name)?;
        Ok(LimitRecord {
            client,
            values: client.values_for("a semaphore")?,
            name: names.internal("limit"),
            names,
        })
    }

    /// The lease that waiters take in turn.
    pub(super) fn gate(&self) -> LeaseName {
        self.names.internal("permit-gate")
    }

    /// The names of all permits that may be held.
    pub(super) fn permits(&self, limit: Limit) -> Vec<LeaseName> {
        (0..limit.span()).map(|index| self.names.slot("permit", index)).collect()
    }

    pub(super) async fn read(&self) -> Result<Option<Limit>, BackendError> {
        let Some((current, is_complete)) = self.read_key(CURRENT).await? else { return Ok(None) };
        let set = if is_complete { None } else { self.read_key(LAST_SET).await? };
        Ok(Some(match set {
            Some((set, _)) if set.is_set => {
                let span = set.span().max(current.limit);
                Limit { lowered_from: (span > set.limit).then_some(span), ..set }
            }
            _ => current,
        }))
    }

    /// A stored limit, and whether it says if it was set.
    async fn read_key(&self, key: &str) -> Result<Option<(Limit, bool)>, BackendError> {
        let value = self.client.bounded("acquire", Effect::None, self.values.get(&self.name, key)).await?;
        let parse = |text: &[u8]| {
            let json: serde_json::Value = serde_json::from_slice(text).ok()?;
            let limit =
                Limit::deserialize(&json).ok().filter(|it| it.limit > 0 && it.span() <= Lock::LIMIT_MAX)?;
            Some((limit, json.get("is_set").is_some()))
        };
        value.map(|value| parse(&value.value).ok_or_else(|| self.client.unreadable(&self.name))).transpose()
    }

    /// The limit for a caller that gives `wanted`, where the record was `found` so. Stores that one if the semaphore is
    /// [unused](Self::is_unused).
    pub(super) async fn settle(
        &self,
        mut found: Option<Limit>,
        wanted: u32,
        is_arriving: bool,
    ) -> Result<Limit, Error> {
        let give_up = self.client.now() + self.client.0.operation_timeout;
        let mut backoff = PollWaiter::new(self.client.0.watchdog.context());
        loop {
            if let Some(limit) = found.filter(|found| found.admits(wanted)) {
                return Ok(limit);
            }
            let adopt =
                async |guard: &Lease, old: Option<Limit>| self.adopt(guard, old, wanted, is_arriving).await;
            if let Some(limit) = self.guarded(adopt).await? {
                return Ok(limit);
            }
            if self.client.now() >= give_up {
                return Err(self.contended().into());
            }
            // The guard's holder probably writes the same limit.
            backoff.wait(&Contention::default()).await;
            found = self.read().await?;
        }
    }

    /// Runs `change` on the current record under the guard. None if another client holds that.
    #[allow(clippy::future_not_send)] // Send whenever `change` is
    async fn guarded<T>(
        &self,
        change: impl AsyncFnOnce(&Lease, Option<Limit>) -> Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        let ttl = Settings::new().ttl(Duration::MAX);
        let settings = readers::internal(self.client, &ttl);
        let TryAcquire::Granted(guard) = Waiting::try_internal(self.client, &self.name, &settings).await?
        else {
            return Ok(None);
        };
        let changed = async {
            // From here on, a delayed write of an earlier guard is rejected.
            self.accepted(self.values.advance(&self.name, guard.token())).await?;
            change(&guard, self.read().await?).await
        };
        let changed = changed.await;
        guard.release_unused().await;
        changed.map(Some)
    }

    async fn adopt(
        &self,
        guard: &Lease,
        old: Option<Limit>,
        wanted: u32,
        is_arriving: bool,
    ) -> Result<Limit, Error> {
        let new = Limit { limit: wanted, is_changing: false, is_set: false, lowered_from: None };
        let Some(old) = old else { return self.write(guard, new).await };
        let kept = Limit { is_changing: false, ..old };
        // The first check spares the holders a change that cannot succeed.
        let mut is_marked = old.is_changing;
        if !kept.admits(wanted) && self.is_unused(old, is_arriving).await? {
            self.write(guard, Limit { is_changing: true, ..old }).await?;
            is_marked = true;
            if self.is_unused(old, is_arriving).await? {
                return self.write(guard, new).await;
            }
        }
        if is_marked {
            self.write(guard, kept).await?;
        }
        let name = self.names.name().clone();
        kept.admits(wanted).then_some(kept).ok_or(Error::LimitMismatch {
            name,
            requested: wanted,
            in_use: old.limit,
        })
    }

    /// Stops counting the permits above a lowered limit once they are free. A later call makes up for a failure.
    pub(super) async fn forget_higher_limit(&self) {
        let forget = async |guard: &Lease, old: Option<Limit>| match old {
            Some(old) if old.lowered_from.is_some() && self.is_free(old, old.limit).await? => {
                self.write(guard, Limit { lowered_from: None, ..old }).await.map(drop)
            }
            _ => Ok(()),
        };
        let _ = self.guarded(forget).await;
    }

    /// Whether all permits are free and, for a caller that `is_arriving`, nobody waits.
    async fn is_unused(&self, limit: Limit, is_arriving: bool) -> Result<bool, BackendError> {
        // The gate comes first: a waiter takes its permit before it leaves the gate.
        if is_arriving {
            let gate = self.client.inspect(&self.gate()).await?;
            if gate.is_taken() || gate.waiting > Some(0) {
                return Ok(false);
            }
        }
        self.is_free(limit, 0).await
    }

    /// Whether all permits from index `first` on are free.
    async fn is_free(&self, limit: Limit, first: u32) -> Result<bool, BackendError> {
        let permits = self.client.inspect_many(&self.permits(limit)[first as usize..]).await?;
        Ok(!permits.iter().any(Inspection::is_taken) || mutant!(LimitChangesWhileInUse))
    }

    async fn write(&self, guard: &Lease, limit: Limit) -> Result<Limit, Error> {
        self.write_key(guard, CURRENT, limit).await
    }

    async fn write_key(&self, guard: &Lease, key: &str, limit: Limit) -> Result<Limit, Error> {
        let text = serde_json::to_vec(&limit).unwrap_or_default();
        self.accepted(self.values.put(&self.name, key, &text, guard.token())).await?;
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
            self.names.name(),
            "another client is changing the semaphore's limit, so a change by this call may not apply",
        )
    }

    /// Replaces the record by what `change` makes of it.
    async fn update(&self, change: impl Fn(Option<Limit>) -> Option<Limit> + Sync) -> Result<(), Error> {
        let give_up = self.client.now() + self.client.0.operation_timeout;
        let mut backoff = PollWaiter::new(self.client.0.watchdog.context());
        let write = async |guard: &Lease, old: Option<Limit>| match change(old) {
            Some(new) => self.write(guard, self.write_key(guard, LAST_SET, new).await?).await.map(drop),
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
    ///
    /// # Errors
    /// [`Error::Invalid`] before any write, or the store's error.
    ///
    /// # Cancel safety
    /// If the future is dropped, the limit may have been set.
    pub async fn set_limit(&self, name: &LeaseName, limit: u32) -> Result<(), Error> {
        if !(1..=Lock::LIMIT_MAX).contains(&limit) {
            return Err(InvalidLock::Limit { limit }.into());
        }
        let set = |old: Option<Limit>| {
            let lowered_from =
                old.map(Limit::span).filter(|span| *span > limit && !mutant!(LoweredLimitForgetsHolders));
            Some(Limit { limit, is_changing: false, is_set: true, lowered_from })
        };
        LimitRecord::new(self, name)?.update(set).await
    }

    /// Ends the effect of [`LeaseClient::set_limit`]: callers must again agree on the limit, which can change while no
    /// permit is taken and nobody waits.
    ///
    /// # Errors
    /// As [`LeaseClient::set_limit`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the limit may have been reset.
    pub async fn reset_limit(&self, name: &LeaseName) -> Result<(), Error> {
        LimitRecord::new(self, name)?.update(|old| old.map(|old| Limit { is_set: false, ..old })).await
    }

    /// The current limit of the [semaphore](Lock::limit) `name`, and whether it was [set](LeaseClient::set_limit). None if
    /// the name was never used as a semaphore.
    ///
    /// # Errors
    /// The backend's error, or a timeout.
    pub async fn limit_of(&self, name: &LeaseName) -> Result<Option<(u32, bool)>, BackendError> {
        let Ok(record) = LimitRecord::new(self, name) else { return Ok(None) };
        Ok(record.read().await?.map(|limit| (limit.limit, limit.is_set)))
    }

    /// Reads the state of each permit of the [semaphore](Lock::limit) `name`. The result has as many entries as the
    /// current limit, followed by the permits above a lowered limit that are still taken. It has none if the name was
    /// never used as a semaphore. A waiter waits for any permit, so each entry counts all waiters.
    ///
    /// # Errors
    /// The backend's error, or a timeout.
    pub async fn inspect_permits(&self, name: &LeaseName) -> Result<Vec<Inspection>, BackendError> {
        let Ok(record) = LimitRecord::new(self, name) else { return Ok(Vec::new()) };
        let Some(limit) = record.read().await? else { return Ok(Vec::new()) };
        let (gate, permits) = (record.gate(), record.permits(limit));
        let (gate, permits) = try_join(self.inspect(&gate), self.inspect_many(&permits)).await?;
        let waiting = gate.waiting.map(|queued| queued + u64::from(gate.holder().is_some()));
        let shown = (0..).zip(permits).filter(|(index, permit)| *index < limit.limit || permit.is_taken());
        Ok(shown.map(|(_, permit)| Inspection { waiting, ..permit }).collect())
    }
}
