//! Faults on the way to the memory backend: replies that are lost, and records that cannot be read.

#[path = "log.rs"]
mod log;

use std::collections::HashSet;
use std::sync::{Arc, Mutex, MutexGuard};

use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Effect, ErrorKind, Facets, Inspection, LeaseBackend, LeaseName,
    MemoryBackend, Profile, ReleaseRequest, Released, RenewAnswer, Renewal, Waiter, async_trait,
};

/// What is broken, and the audit log, for all connections of one store.
#[derive(Clone, Debug, Default)]
pub(crate) struct Faults(Arc<Mutex<Broken>>, log::Log);

#[derive(Debug, Default)]
struct Broken {
    unanswered: HashSet<LeaseName>,
    corrupt: HashSet<LeaseName>,
}

impl Faults {
    fn broken(&self) -> MutexGuard<'_, Broken> {
        self.0.lock().expect("no case panics in here")
    }

    /// The next acquire, renewal or release of a name is applied, and its reply is lost.
    pub(crate) fn lose_next_reply(&self, name: &LeaseName) {
        self.broken().unanswered.insert(name.clone());
    }

    /// From now on the record of a name cannot be read, as if another program had written it.
    pub(crate) fn corrupt_record(&self, name: &LeaseName) {
        self.broken().corrupt.insert(name.clone());
    }

    /// The error of a call whose reply is lost.
    fn reply(&self, op: &'static str, name: &LeaseName) -> Result<(), BackendError> {
        if !self.broken().unanswered.remove(name) {
            return Ok(());
        }
        let message = "the reply was lost on purpose: ask again, or release, with the same owner";
        Err(BackendError::new(ErrorKind::Unavailable, Effect::Unknown, "memory", op, message).with_name(name))
    }

    fn readable(&self, op: &'static str, name: &LeaseName) -> Result<(), BackendError> {
        if !self.broken().corrupt.contains(name) {
            return Ok(());
        }
        let message = "the record was spoilt on purpose: it is left alone";
        // why: nothing was read that could have been changed.
        Err(BackendError::new(ErrorKind::Corrupt, Effect::None, "memory", op, message).with_name(name))
    }
}

/// A connection to the memory backend that has these faults.
#[derive(Debug)]
pub(crate) struct Breakable {
    pub(crate) store: MemoryBackend,
    pub(crate) faults: Faults,
}

#[async_trait]
impl LeaseBackend for Breakable {
    fn profile(&self) -> &Profile {
        self.store.profile()
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.faults.readable("acquire", &request.name)?;
        let attempt = self.store.acquire(request).await?;
        if matches!(attempt, Attempt::Granted(_)) {
            self.faults.reply("acquire", &request.name)?;
        }
        Ok(attempt)
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        let readable = |renewal: &Renewal| self.faults.readable("renew", &renewal.claim.name);
        let sent: Vec<Renewal> = renewals.iter().filter(|r| readable(r).is_ok()).cloned().collect();
        let mut answers = self.store.renew(&sent).await.into_iter();
        let lost = renewals.iter().find_map(|r| self.faults.reply("renew", &r.claim.name).err());
        let answer = |renewal: &Renewal| match &lost {
            // One call carried them all: nobody knows of any.
            Some(error) => Err(error.clone().with_name(&renewal.claim.name)),
            None => readable(renewal).and_then(|()| answers.next().expect("as many answers as renewals")),
        };
        renewals.iter().map(answer).collect()
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.faults.readable("release", &request.claim.name)?;
        let released = self.store.release(request).await?;
        if matches!(released, Released::Released) {
            self.faults.reply("release", &request.claim.name)?;
        }
        Ok(released)
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.faults.readable("inspect", name)?;
        self.store.inspect(name).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.store.waiter(request).await
    }

    fn facets(&self) -> Facets<'_> {
        let mut facets = self.store.facets();
        facets.audit = Some(&self.faults.1);
        facets
    }

    async fn close(&self) {
        self.store.close().await;
    }
}
