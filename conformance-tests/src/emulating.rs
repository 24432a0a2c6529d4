//! A client that takes permits one by one, although its store could grant them.

use std::sync::Arc;

use leasehold_core::{AcquireRequest, Attempt, Facets, Waiter, async_trait};

use crate::interceptor::{Answer, Backend, Hook, Interceptor};
use crate::{Bench, Failed, Node};

/// Connects a process that does not ask the store for permits.
pub(crate) async fn emulating_node(bench: &Bench) -> Result<Node, Failed> {
    let connect = async |context| {
        let store = bench.store().connect(context).await?;
        Ok(Arc::new(Interceptor { store, hook: WithoutPermits }) as Backend)
    };
    bench.node_over(connect).await
}

#[derive(Debug)]
struct WithoutPermits;

#[async_trait]
impl Hook for WithoutPermits {
    fn facets(interceptor: &Interceptor<Self>) -> Facets<'_> {
        let mut facets = interceptor.store.facets();
        facets.grants_permits = false;
        facets
    }

    async fn acquire(&self, store: Backend, request: AcquireRequest) -> Answer<Attempt> {
        store.profile().refuse(&request)?;
        store.acquire(&request).await
    }

    async fn waiter(&self, store: Backend, request: AcquireRequest) -> Answer<Box<dyn Waiter>> {
        store.profile().refuse(&request)?;
        store.waiter(&request).await
    }
}
