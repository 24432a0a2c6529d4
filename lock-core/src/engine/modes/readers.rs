//! A read lock, which is new or replaces the caller's exclusive grant.

use std::sync::Arc;

use async_trait::async_trait;

use super::Adapter;
use crate::{
    AcquireRequest, Attempt, BackendError, Claim, Contention, LeaseBackend, ReleaseRequest, Released, Waiter,
};

pub(super) struct ReadLock {
    pub(super) store: Arc<dyn LeaseBackend>,
    pub(super) converts: Option<Claim>,
}

#[async_trait]
impl Adapter for ReadLock {
    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let (Some(from), Some(store)) = (&self.converts, self.store.facets().convert) else {
            return self.store.acquire(request).await;
        };
        let converted = store.convert(from, request).await?;
        Ok(converted.map_or_else(|| Attempt::Held(Contention::default()), Attempt::Granted))
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        if let Some(from) = &self.converts {
            // First, so that a late conversion cannot follow the release below.
            self.store.release(&ReleaseRequest::new(from.clone(), request.sent_at)).await?;
        }
        self.store.release(request).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.store.waiter(request).await
    }
}
