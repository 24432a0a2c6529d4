//! A store that does not exist yet, as a client that only reads sees it: empty, until another client creates it.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use leasehold_core::backend::Absence;
use leasehold_core::{
    AcquireRequest, Attempt, AuditLog, BackendContext, BackendError, BootTime, Examine, Facets, Finding,
    ForceRelease, Inspection, LeaseAdmin, LeaseBackend, LeaseName, MemoryBackend, Order, Page, Profile,
    ReleaseRequest, Released, RenewAnswer, Renewal, Token, Waiter, async_trait,
};

use crate::{ConnectError, Registry, StoreUrl};

/// For how long a list relies on the first connect, so that a single command connects once.
const FRESH_FOR: Duration = Duration::from_millis(100);

/// Connects without creating anything. Calls `on_absent` if the store does not exist.
pub(crate) async fn connect(
    registry: &Registry,
    url: StoreUrl,
    context: BackendContext,
    on_absent: fn(&StoreUrl),
) -> Result<Arc<dyn LeaseBackend>, ConnectError> {
    let context = context.for_reading();
    let opened = registry.open(url.clone(), context.clone()).await;
    let Some(absence) = opened.as_ref().err().and_then(absence).cloned() else { return opened };
    on_absent(&url);
    Ok(Arc::new(Absent {
        empty: MemoryBackend::declaring(absence.profile.clone(), context.clone()),
        created: OnceLock::new(),
        fresh_until: context.now() + FRESH_FOR,
        registry: registry.clone().for_reading(|_| {}),
        absence,
        url,
        context,
    }))
}

pub(crate) fn absence(error: &ConnectError) -> Option<&Absence> {
    if let ConnectError::Backend(error) = error { Absence::of(error) } else { None }
}

#[derive(Debug)]
struct Absent {
    absence: Absence,
    empty: MemoryBackend,
    created: OnceLock<Arc<dyn LeaseBackend>>,
    fresh_until: BootTime,
    registry: Registry,
    url: StoreUrl,
    context: BackendContext,
}

impl Absent {
    fn store(&self) -> &dyn LeaseBackend {
        self.created.get().map_or(&self.empty as _, |store| &**store)
    }

    fn refuse<T>(&self) -> Result<T, BackendError> {
        Err(self.absence.clone().into())
    }
}

#[async_trait]
impl LeaseBackend for Absent {
    fn profile(&self) -> &Profile {
        self.store().profile()
    }

    async fn acquire(&self, _: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.refuse()
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        renewals.iter().map(|_| self.refuse()).collect()
    }

    async fn release(&self, _: &ReleaseRequest) -> Result<Released, BackendError> {
        self.refuse()
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        let mut seen = self.store().inspect(name).await?;
        // A store without a queue does not count its waiters.
        seen.waiting = seen.waiting.filter(|_| self.profile().order != Order::Unordered);
        Ok(seen)
    }

    async fn waiter(&self, _: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.refuse()
    }

    fn facets(&self) -> Facets<'_> {
        if let Some(store) = self.created.get() {
            return store.facets();
        }
        let mut facets = self.empty.facets();
        facets.admin = Some(self);
        facets.examine = Some(self);
        facets.observe = None;
        facets.audit = self.absence.has_audit_log.then_some(self as _);
        facets.waiters = facets.waiters.filter(|_| self.profile().order != Order::Unordered);
        facets
    }

    async fn close(&self) {
        self.store().close().await;
    }
}

#[async_trait]
impl LeaseAdmin for Absent {
    /// Looks for the store again, because `watch` and `top` can start before the first job.
    async fn list(&self, prefix: &str, page: &Page) -> Result<Vec<Inspection>, BackendError> {
        if self.created.get().is_none() && self.context.now() >= self.fresh_until {
            match self.registry.open(self.url.clone(), self.context.clone()).await {
                Ok(store) => drop(self.created.set(store)),
                Err(error) if absence(&error).is_some() => {}
                Err(error) => return Err(error.into()),
            }
        }
        let Some(admin) = self.store().facets().admin else { return self.refuse() };
        admin.list(prefix, page).await
    }

    async fn force_release(&self, _: &ForceRelease) -> Result<Released, BackendError> {
        self.refuse()
    }

    async fn raise_floor(&self, _: Option<&LeaseName>, _: Token) -> Result<(), BackendError> {
        self.refuse()
    }

    async fn raise_epoch(&self) -> Result<u64, BackendError> {
        self.refuse()
    }

    async fn prepare(&self) -> Result<(), BackendError> {
        self.refuse()
    }

    async fn probe(&self) -> Result<(), BackendError> {
        Ok(())
    }
}

#[async_trait]
impl Examine for Absent {
    async fn examine(&self) -> Result<Vec<Finding>, BackendError> {
        Ok(Vec::new())
    }

    async fn free_connections(&self) -> Result<Option<u64>, BackendError> {
        Ok(self.absence.free_connections)
    }
}

#[async_trait]
impl AuditLog for Absent {
    async fn create(&self) -> Result<(), BackendError> {
        self.refuse()
    }

    async fn append(&self, _: &LeaseName, _: &str) -> Result<(), BackendError> {
        self.refuse()
    }

    async fn records(&self, _: &str) -> Result<Vec<String>, BackendError> {
        Ok(Vec::new())
    }
}
