//! A third party's wrapper that was written before stores granted permits.

use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Facets, Inspection, LeaseBackend, LeaseClient, LeaseName,
    MemoryBackend, Profile, ReleaseRequest, Released, RenewAnswer, Renewal, Waiter, Watchdog, async_trait,
};

/// Passes on its store's facets, and checks each request first, as the guide asks of every backend.
#[derive(Debug)]
struct Checking(MemoryBackend);

#[async_trait]
impl LeaseBackend for Checking {
    fn profile(&self) -> &Profile {
        self.0.profile()
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.profile().refuse(request)?;
        self.0.acquire(request).await
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        self.0.renew(renewals).await
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.0.release(request).await
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.0.inspect(name).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.profile().refuse(request)?;
        self.0.waiter(request).await
    }

    fn facets(&self) -> Facets<'_> {
        self.0.facets()
    }

    async fn close(&self) {
        self.0.close().await;
    }
}

#[tokio::test]
async fn a_wrapper_that_refuses_the_mode_still_has_semaphores() {
    let watchdog = Watchdog::start().expect("threads");
    let store = MemoryBackend::new(watchdog.context());
    let wrapped = LeaseClient::new(Checking(store.clone()), &watchdog).lock("pool").limit(2);
    let plain = LeaseClient::new(store, &watchdog).lock("pool").limit(2);
    let first = wrapped.try_acquire().await.expect("the first permit");
    let second = plain.try_acquire().await.expect("the second permit");
    assert_ne!(first.name(), second.name());
    assert!(wrapped.try_acquire().await.expect_err("both are taken").is_held());
}
