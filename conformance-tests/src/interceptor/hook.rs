//! The points at which a wrapper can observe or change a call.

use std::fmt::Debug;

use leasehold_core::backend::NameStream;
use leasehold_core::{
    AcquireRequest, Attempt, Facets, Fenced, FencedValue, ForceRelease, Inspection, LeaseName,
    ReleaseRequest, Released, RenewAnswer, Renewal, Token, Waiter, Watcher, async_trait,
};

use super::{Answer, Backend, Interceptor, missing_facet};

/// What an [`Interceptor`] does besides forwarding. By default, every call goes through [`Hook::around`].
#[async_trait]
pub(crate) trait Hook: Debug + Send + Sync + Sized + 'static {
    /// The facets that callers see. Those that are copied from the store bypass the hook.
    fn facets(interceptor: &Interceptor<Self>) -> Facets<'_> {
        let mut facets = interceptor.store.facets();
        facets.admin = facets.admin.and(Some(interceptor));
        facets.fenced = facets.fenced.and(Some(interceptor));
        facets
    }

    /// Runs a call. It starts when it is polled, and owns its arguments so that it can be spawned.
    async fn around<T: Send + 'static>(&self, call: impl Future<Output = T> + Send + 'static) -> T {
        call.await
    }

    /// Runs or refuses a call of a facet. The start of a watch does not pass here.
    async fn around_facet<T: Send + 'static>(
        &self,
        call: impl Future<Output = Answer<T>> + Send + 'static,
    ) -> Answer<T> {
        self.around(call).await
    }

    async fn acquire(&self, store: Backend, request: AcquireRequest) -> Answer<Attempt> {
        self.around(async move { store.acquire(&request).await }).await
    }

    async fn renew(&self, store: Backend, renewals: Vec<Renewal>) -> Vec<Answer<RenewAnswer>> {
        self.around(async move { store.renew(&renewals).await }).await
    }

    async fn release(&self, store: Backend, request: ReleaseRequest) -> Answer<Released> {
        self.around(async move { store.release(&request).await }).await
    }

    async fn inspect(&self, store: Backend, name: LeaseName) -> Answer<Inspection> {
        self.around(async move { store.inspect(&name).await }).await
    }

    async fn waiter(&self, store: Backend, request: AcquireRequest) -> Answer<Box<dyn Waiter>> {
        self.around(async move { store.waiter(&request).await }).await
    }

    async fn close(&self, store: Backend) {
        self.around(async move { store.close().await }).await;
    }

    async fn force_release(&self, store: Backend, request: ForceRelease) -> Answer<Released> {
        self.around_facet(force_release(store, request)).await
    }

    /// Runs a fenced write that presents a token.
    async fn write(
        &self,
        _name: &LeaseName,
        _token: Token,
        call: impl Future<Output = Answer<Fenced>> + Send,
    ) -> Answer<Fenced> {
        call.await
    }

    /// Runs a fenced write whose token the store chooses.
    async fn get_or_put(
        &self,
        _name: &LeaseName,
        call: impl Future<Output = Answer<Option<FencedValue>>> + Send,
    ) -> Answer<Option<FencedValue>> {
        call.await
    }

    fn wrap_watcher(&self, watcher: Box<dyn Watcher>) -> Box<dyn Watcher> {
        watcher
    }

    fn wrap_names<'a>(&'a self, names: NameStream<'a>) -> NameStream<'a> {
        names
    }
}

pub(crate) async fn force_release(store: Backend, request: ForceRelease) -> Answer<Released> {
    store.facets().admin.ok_or_else(|| missing_facet(&store))?.force_release(&request).await
}
