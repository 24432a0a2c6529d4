//! A backend as an emulating client uses it: with exclusive leases only.

use std::sync::Arc;

use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Declared, Facets, Inspection, LeaseBackend, LeaseName, Mode,
    Profile, ReleaseRequest, Released, RenewAnswer, Renewal, Waiter, async_trait,
};

/// Declares neither readers nor permits, so the client emulates them. No mode reaches the store, not even as a hint.
#[derive(Debug)]
pub(super) struct OnlyExclusive {
    inner: Arc<dyn LeaseBackend>,
    profile: Profile,
}

impl OnlyExclusive {
    pub(super) fn new(inner: Arc<dyn LeaseBackend>) -> Self {
        OnlyExclusive { profile: inner.profile().clone().with_shared(Declared::No), inner }
    }
}

#[async_trait]
impl LeaseBackend for OnlyExclusive {
    fn profile(&self) -> &Profile {
        &self.profile
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.profile.refuse(request)?;
        self.inner.acquire(request).await
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        let mut renewals = renewals.to_vec();
        renewals.iter_mut().for_each(|renewal| renewal.claim.mode = Mode::Exclusive);
        self.inner.renew(&renewals).await
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        let mut request = request.clone();
        request.claim.mode = Mode::Exclusive;
        self.inner.release(&request).await
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.inner.inspect(name).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.profile.refuse(request)?;
        self.inner.waiter(request).await
    }

    fn facets(&self) -> Facets<'_> {
        let mut facets = self.inner.facets();
        facets.grants_permits = false;
        facets
    }

    async fn close(&self) {
        self.inner.close().await;
    }
}
