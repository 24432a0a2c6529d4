//! A backend that forwards every call to a store through a [`Hook`].

use std::sync::Arc;

use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Facets, Inspection, LeaseBackend, LeaseName, Profile,
    ReleaseRequest, Released, RenewAnswer, Renewal, Waiter, async_trait,
};

use self::facets::missing_facet;
pub(crate) use self::hook::{Hook, force_release};

mod facets;
mod hook;

pub(crate) type Backend = Arc<dyn LeaseBackend>;
pub(crate) type Answer<T> = Result<T, BackendError>;

#[derive(Clone, Debug)]
pub(crate) struct Interceptor<H> {
    pub(crate) store: Backend,
    pub(crate) hook: H,
}

#[async_trait]
impl<H: Hook> LeaseBackend for Interceptor<H> {
    fn profile(&self) -> &Profile {
        self.store.profile()
    }

    async fn acquire(&self, request: &AcquireRequest) -> Answer<Attempt> {
        self.hook.acquire(Arc::clone(&self.store), request.clone()).await
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Answer<RenewAnswer>> {
        self.hook.renew(Arc::clone(&self.store), renewals.to_vec()).await
    }

    async fn release(&self, request: &ReleaseRequest) -> Answer<Released> {
        self.hook.release(Arc::clone(&self.store), request.clone()).await
    }

    async fn inspect(&self, name: &LeaseName) -> Answer<Inspection> {
        self.hook.inspect(Arc::clone(&self.store), name.clone()).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Answer<Box<dyn Waiter>> {
        self.hook.waiter(Arc::clone(&self.store), request.clone()).await
    }

    fn facets(&self) -> Facets<'_> {
        H::facets(self)
    }

    async fn close(&self) {
        self.hook.close(Arc::clone(&self.store)).await;
    }
}
