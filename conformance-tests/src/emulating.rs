//! A client that takes permits one by one, although its store could grant them.

use std::sync::Arc;

use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Facets, Inspection, LeaseBackend, LeaseName, Profile,
    ReleaseRequest, Released, RenewAnswer, Renewal, Waiter, async_trait,
};

use crate::{Bench, Failed, Node};

/// Connects a process that does not ask the store for permits.
pub(crate) async fn emulating_node(bench: &Bench) -> Result<Node, Failed> {
    let connect = async |context| {
        let store = bench.store().connect(context).await?;
        Ok(Arc::new(WithoutPermits { store }) as Arc<dyn LeaseBackend>)
    };
    bench.node_over(connect).await
}

#[derive(Debug)]
struct WithoutPermits {
    store: Arc<dyn LeaseBackend>,
}

#[async_trait]
impl LeaseBackend for WithoutPermits {
    fn profile(&self) -> &Profile {
        self.store.profile()
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.profile().refuse(request)?;
        self.store.acquire(request).await
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        self.store.renew(renewals).await
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.store.release(request).await
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.store.inspect(name).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.profile().refuse(request)?;
        self.store.waiter(request).await
    }

    fn facets(&self) -> Facets<'_> {
        let mut facets = self.store.facets();
        facets.grants_permits = false;
        facets
    }

    async fn close(&self) {
        self.store.close().await;
    }
}
