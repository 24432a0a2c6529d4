//! Semaphores: `limit` exclusive leases, of which a holder takes any one.
//!
//! The limit is a fenced value. A client reads it again after it has taken a permit. To change it, a client marks the
//! value as changing and then checks that all permits are free. One of the two sees the other's write, so permits are
//! never held under two limits.
//!
//! Waiters take a gate lease in turn. Only the gate's holder subscribes to the permits.

use futures_util::FutureExt;
use futures_util::future::select_all;
use serde::{Deserialize, Serialize};

use super::Error;
use super::names::Names;
use crate::engine::acquire::{Role, Waiting, readers};
use crate::{
    BackendError, Contention, Effect, ErrorKind, Fenced, FencedStore, Inspection, Lease, LeaseClient,
    LeaseName, Settings, TryAcquire, Wait,
};

/// How often a client starts again because the limit changed under it.
const ROUNDS_MAX: u32 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    limit: u32,
    is_changing: bool,
}

impl Record {
    async fn read(
        client: &LeaseClient,
        values: &dyn FencedStore,
        op: &'static str,
        name: &LeaseName,
    ) -> Result<Option<Self>, BackendError> {
        let value = client.bounded(op, Effect::None, values.get(name, "limit")).await?;
        value
            .map(|value| serde_json::from_slice(&value.value).map_err(|_| client.unreadable(name)))
            .transpose()
    }
}

impl LeaseClient {
    /// Reads the state of each permit of the [semaphore](super::Lock::limit) `name`, one after another. The result has
    /// as many entries as the current limit, and none if the name was never used as a semaphore. A waiter waits
    /// for any permit, so each entry counts all waiters.
    ///
    /// # Errors
    /// The backend's error, or a timeout.
    pub async fn inspect_permits(&self, name: &LeaseName) -> Result<Vec<Inspection>, BackendError> {
        let (Ok(names), Some(values)) = (Names::new(name), self.backend().facets().fenced) else {
            return Ok(Vec::new());
        };
        let Some(record) = Record::read(self, values, "inspect", &names.internal("limit")).await? else {
            return Ok(Vec::new());
        };
        let gate = self.inspect(&gate(&names)).await?;
        let waiting = gate.waiting.map(|queued| queued + u64::from(gate.holder().is_some()));
        let mut permits = Vec::new();
        for index in 0..record.limit {
            permits.push(Inspection { waiting, ..self.inspect(&names.slot("permit", index)).await? });
        }
        Ok(permits)
    }
}

fn gate(names: &Names) -> LeaseName {
    names.internal("permit-gate")
}

struct Semaphore<'a> {
    client: &'a LeaseClient,
    values: &'a dyn FencedStore,
    settings: &'a Settings,
    names: Names,
    /// The name of the record, and of the lease that guards changes to it.
    record: LeaseName,
    wanted: Record,
}

pub(super) async fn acquire(
    waiting: &mut Waiting<'_>,
    name: &LeaseName,
    settings: &Settings,
    limit: u32,
) -> Result<Lease, Error> {
    let (client, names) = (waiting.client, Names::new(name)?);
    let (values, record) = (client.values_for("a semaphore")?, names.internal("limit"));
    let wanted = Record { limit, is_changing: false };
    Semaphore { client, values, settings, names, record, wanted }.attempt(waiting).await
}

impl Semaphore<'_> {
    async fn attempt(&self, waiting: &mut Waiting<'_>) -> Result<Lease, Error> {
        for _ in 0..ROUNDS_MAX {
            if self.read().await? != Some(self.wanted) {
                self.set_limit(waiting).await?;
            }
            let lease = self.take(waiting).await?;
            match self.read().await {
                Ok(record) if record == Some(self.wanted) || mutant!(LimitNotConfirmed) => return Ok(lease),
                changed => {
                    lease.release_unused().await;
                    changed?;
                }
            }
        }
        Err(self.contended().into())
    }

    async fn take(&self, waiting: &mut Waiting<'_>) -> Result<Lease, Error> {
        let (client, settings, name) = (self.client, self.settings, self.names.name());
        let limit = self.wanted.limit + u32::from(mutant!(PermitBeyondLimit));
        // A random start finds a free permit in few tries while most are free.
        let first = fastrand::u32(..limit);
        let permit = |offset| self.names.slot("permit", (first + offset) % limit);
        let mut seen = Contention::default();
        for offset in 0..limit {
            let answer = client.try_acquire(&permit(offset), settings).await?;
            waiting.answered();
            match answer {
                TryAcquire::Granted(lease) => return Ok(lease),
                TryAcquire::Held(held) => seen = held,
            }
        }
        if waiting.is_try() {
            return Err(waiting.timed_out(name, seen).into());
        }
        waiting.observe(&seen);
        let (gate, of_gate) = (gate(&self.names), readers::internal(client, settings));
        let TryAcquire::Granted(gate) = waiting.acquire(client, &gate, &of_gate, Role::Internal).await?
        else {
            return Err(waiting.timed_out(name, seen).into());
        };
        let wait = waiting.left();
        let all = (0..limit).map(|offset| self.acquire(permit(offset), settings, wait).boxed());
        // Dropping the other acquisitions releases whatever they were granted.
        let acquired = select_all(all.collect::<Vec<_>>()).await.0;
        gate.release_unused().await;
        let acquired = acquired?;
        waiting.answered();
        self.granted(waiting, acquired, seen)
    }

    /// Acquires a permit or the guard, with a deadline and a backoff of its own.
    async fn acquire(&self, name: LeaseName, settings: &Settings, wait: Wait) -> Result<TryAcquire, Error> {
        let mut waiting = Waiting::new(self.client, settings, Some(wait));
        Ok(waiting.acquire(self.client, &name, settings, Role::Internal).await?)
    }

    /// Reports a timeout under the user's name.
    fn granted(&self, waiting: &Waiting<'_>, answer: TryAcquire, seen: Contention) -> Result<Lease, Error> {
        match answer {
            TryAcquire::Granted(lease) => Ok(lease),
            TryAcquire::Held(_) => Err(waiting.timed_out(self.names.name(), seen).into()),
        }
    }

    async fn read(&self) -> Result<Option<Record>, BackendError> {
        Record::read(self.client, self.values, "acquire", &self.record).await
    }

    async fn write(&self, guard: &Lease, record: Record) -> Result<(), BackendError> {
        let text = serde_json::to_vec(&record).unwrap_or_default();
        self.accepted(self.values.put(&self.record, "limit", &text, guard.token())).await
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
        let message = "other clients are changing the semaphore's limit; nothing was granted. Retry";
        BackendError::new(
            ErrorKind::Unavailable,
            Effect::Unknown,
            self.client.profile().name,
            "acquire",
            message,
        )
        .with_name(self.names.name())
    }

    async fn set_limit(&self, waiting: &mut Waiting<'_>) -> Result<(), Error> {
        // The guard is held for a few calls. Even a try waits for it, or clients that start together would fail.
        let wait = match waiting.left() {
            Wait::AtMost(left) => Wait::AtMost(left.max(self.client.0.operation_timeout)),
            Wait::Forever => Wait::Forever,
        };
        let settings = readers::internal(self.client, self.settings);
        let guard = self.acquire(self.record.clone(), &settings, wait).await?;
        let guard = self.granted(waiting, guard, Contention::default())?;
        let changed = self.change(&guard).await;
        guard.release_unused().await;
        changed
    }

    async fn change(&self, guard: &Lease) -> Result<(), Error> {
        // From here on, a delayed write of an earlier guard is rejected.
        self.accepted(self.values.advance(&self.record, guard.token())).await?;
        if let Some(old) = self.read().await?.filter(|old| old.limit != self.wanted.limit) {
            // The first check spares the holders a change that cannot succeed.
            let mut is_idle = self.is_idle(old.limit).await?;
            if is_idle {
                self.write(guard, Record { is_changing: true, ..old }).await?;
                is_idle = self.is_idle(old.limit).await?;
            }
            if !is_idle {
                self.write(guard, Record { is_changing: false, ..old }).await?;
                let (name, requested) = (self.names.name().clone(), self.wanted.limit);
                return Err(Error::LimitMismatch { name, requested, in_use: old.limit });
            }
        }
        Ok(self.write(guard, self.wanted).await?)
    }

    async fn is_idle(&self, limit: u32) -> Result<bool, BackendError> {
        for index in (0..limit).filter(|_| !mutant!(LimitChangesWhileInUse)) {
            let permit = self.client.inspect(&self.names.slot("permit", index)).await?;
            if permit.holder().is_some() || permit.free_in.is_some() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
