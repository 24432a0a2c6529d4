//! Defects of a store that grants readers and permits itself.

use super::Defective;
use crate::mutant::{Mutant, is_planted, planted};
use crate::{
    AcquireRequest, Attempt, BackendError, BootTime, Grant, HolderView, LeaseBackend, LeaseName, Mode,
    OwnerId, Permits, ReleaseRequest, Released, Semaphore,
};

impl Defective {
    async fn holders(&self, name: &LeaseName) -> Result<Vec<HolderView>, BackendError> {
        Ok(self.store.inspect(name).await?.holders)
    }

    fn expire(&self, name: &LeaseName) {
        self.edit(name, |record| record.into_iter().for_each(|it| it.expires = BootTime::ZERO));
    }

    /// Passes an attempt on to the front.
    pub(super) async fn acquire_in_mode(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let (mut asked, name) = (request.clone(), &request.name);
        let names = match (request.mode, Semaphore::of(name)) {
            (Mode::Permits(permits), Some(semaphore)) => semaphore.permits(permits.span),
            _ => vec![name.clone()],
        };
        match (planted(), request.mode) {
            (Some(Mutant::ReaderPassesQueuedWriter), Mode::Shared) => {
                let queues = std::mem::take(&mut self.store.contents().queues);
                let attempt = self.store.acquire(request).await;
                self.store.contents().queues = queues;
                return attempt;
            }
            (Some(Mutant::PermitsIgnoreTheGate), Mode::Permits(_)) => {
                let gate = self.store.contents().records.remove(name);
                let attempt = self.store.acquire(request).await;
                self.store.contents().records.extend(gate.map(|gate| (name.clone(), gate)));
                return attempt;
            }
            (Some(Mutant::PermitsArePartial), Mode::Permits(permits)) => {
                if let granted @ Attempt::Granted(_) = self.front.acquire(request).await? {
                    return Ok(granted);
                }
                asked.mode = Mode::Permits(Permits { count: 1, ..permits });
            }
            (Some(Mutant::RetryIsAnotherHolder), Mode::Shared | Mode::Permits(_)) => {
                for name in &names {
                    if self
                        .holders(name)
                        .await?
                        .iter()
                        .any(|it| it.fingerprint == request.owner.fingerprint())
                    {
                        asked.owner = OwnerId::random();
                    }
                }
            }
            (Some(Mutant::ReaderGetsAnothersTtl), Mode::Shared) => {
                let left = self.holders(name).await?.first().and_then(|first| first.remaining);
                asked.store_ttl = left.unwrap_or(request.store_ttl).max(self.profile.ttl_min);
            }
            (Some(Mutant::WriterIgnoresReaders), Mode::Exclusive) => {
                let has_readers = self.holders(name).await?.iter().any(|it| it.is_shared);
                names.iter().filter(|_| has_readers).for_each(|name| self.expire(name));
            }
            (Some(Mutant::PermitsIgnoreHolders), Mode::Permits(_)) => {
                names.iter().for_each(|name| self.expire(name))
            }
            (Some(Mutant::LimitIsNotCompared), _) => asked.limit_record = None,
            _ => {}
        }
        Ok(match self.front.acquire(&asked).await? {
            Attempt::Granted(grant) => Attempt::Granted(Grant { owner: request.owner, ..grant }),
            refused => refused,
        })
    }

    /// Passes a release on to the front.
    pub(super) async fn release_in_mode(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        let name = &request.claim.name;
        if is_planted(Mutant::HintIsTrusted)
            && request.claim.mode != Mode::Shared
            && self.holders(name).await?.iter().any(|it| it.is_shared)
        {
            return Ok(Released::NotHeld { by: None });
        }
        let expires = self.edit(name, |record| record.map(|it| it.expires));
        let released = self.front.release(request).await;
        if let Some(expires) = expires.filter(|_| is_planted(Mutant::LeavingReaderLeavesItsExpiry)) {
            self.edit(name, |record| record.into_iter().for_each(|it| it.expires = expires));
        }
        released
    }
}
