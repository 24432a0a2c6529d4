//! A client from before stores had modes: its readers form groups, and it takes permits one by one.

use std::sync::Arc;

use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Declared, Facets, Inspection, LeaseBackend, LeaseName, Profile,
    ReleaseRequest, Released, RenewAnswer, Renewal, Waiter, async_trait,
};

use crate::{Bench, Failed, Node};

/// Connects a process that knows only the exclusive leases of the store.
pub(crate) async fn earlier_node(bench: &Bench) -> Result<Node, Failed> {
    let connect = async |context| {
        let store = bench.store().connect(context).await?;
        let profile = store.profile().clone().with_shared(Declared::No);
        Ok(Arc::new(ExclusiveOnly { store, profile }) as Arc<dyn LeaseBackend>)
    };
    bench.node_over(connect).await
}

/// Hides a store's modes, and shows its readers as one writer.
#[derive(Debug)]
struct ExclusiveOnly {
    store: Arc<dyn LeaseBackend>,
    profile: Profile,
}

#[async_trait]
impl LeaseBackend for ExclusiveOnly {
    fn profile(&self) -> &Profile {
        &self.profile
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.profile.refuse(request)?;
        let mut attempt = self.store.acquire(request).await?;
        if let Attempt::Held(seen) = &mut attempt {
            seen.holder.iter_mut().for_each(|holder| holder.is_shared = false);
        }
        Ok(attempt)
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        self.store.renew(renewals).await
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.store.release(request).await
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        let mut seen = self.store.inspect(name).await?;
        seen.holders.truncate(1);
        seen.holders.iter_mut().for_each(|holder| holder.is_shared = false);
        Ok(seen)
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.profile.refuse(request)?;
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
