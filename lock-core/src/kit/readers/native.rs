//! Shared locks on a store that implements [`Mode::Shared`] itself.

use std::sync::Arc;

use async_trait::async_trait;

use crate::{
    AcquireRequest, Attempt, BackendError, Claim, Contention, Declared, Facets, Inspection, LeaseBackend,
    LeaseName, Mode, Profile, ReleaseRequest, Released, RenewAnswer, Renewal, Waiter,
};

/// A backend that turns each request into a shared one.
#[derive(Debug)]
pub(crate) struct NativeReader {
    store: Arc<dyn LeaseBackend>,
    profile: Profile,
    /// The exclusive grant that it takes over.
    converts: Option<Claim>,
}

impl NativeReader {
    pub(crate) fn new(store: Arc<dyn LeaseBackend>, converts: Option<Claim>) -> Self {
        let profile = store.profile().clone().with_keep_for(Declared::No);
        NativeReader { store, profile, converts }
    }
}

fn shared(request: &AcquireRequest) -> AcquireRequest {
    AcquireRequest { mode: Mode::Shared, ..request.clone() }
}

#[async_trait]
impl LeaseBackend for NativeReader {
    fn profile(&self) -> &Profile {
        &self.profile
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let (Some(from), Some(store)) = (&self.converts, self.store.facets().convert) else {
            return self.store.acquire(&shared(request)).await;
        };
        let converted = store.convert(from, &shared(request)).await?;
        Ok(converted.map_or_else(|| Attempt::Held(Contention::default()), Attempt::Granted))
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        self.store.renew(renewals).await
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        if let (Some(from), None) = (&self.converts, request.claim.token) {
            // First, so that a late conversion cannot follow the release below.
            self.store.release(&ReleaseRequest::new(from.clone(), request.sent_at)).await?;
        }
        self.store.release(request).await
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.store.inspect(name).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.store.waiter(&shared(request)).await
    }

    fn facets(&self) -> Facets<'_> {
        self.store.facets()
    }

    /// The store belongs to the user's client.
    async fn close(&self) {}
}
