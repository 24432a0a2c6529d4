//! The search finds the deadlock of a reader that queues under an owner ID which it no longer uses.
//!
//! A reader changes its owner ID after a grant that it cannot use, and then replaces its waiter. The wrapper here queues
//! the new waiter under the old ID, so that the entry refuses the reader's own attempts.

use std::sync::{Arc, Mutex};

use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Contention, Facets, Inspection, LeaseBackend, LeaseName, OwnerId,
    Profile, ReleaseRequest, Released, RenewAnswer, Renewal, Waiter, async_trait,
};
use leasehold_sim::{Wrap, simulate_behind};

/// Several times what the search needs.
const SEEDS_MAX: u64 = 2_000;

#[test]
fn a_stale_queue_entry_deadlocks_unless_the_client_drops_it() {
    let unguarded: Wrap = |inner| Arc::new(Stale { inner, dropped: Arc::default(), reports_turn: false });
    let guarded: Wrap = |inner| Arc::new(Stale { inner, dropped: Arc::default(), reports_turn: true });
    let found = (0..SEEDS_MAX).find_map(|seed| Some((seed, simulate_behind(seed, unguarded).violation?)));
    let (seed, violation) = found.expect("some seed finds the defect");
    println!("found by seed {seed}");
    assert!(violation.starts_with("deadlock"), "seed {seed} breaks {violation}");
    if let Some(violation) = simulate_behind(seed, guarded).violation {
        panic!("the client keeps the stuck entry: seed {seed} breaks {violation}");
    }
}

#[derive(Debug)]
struct Stale {
    inner: Arc<dyn LeaseBackend>,
    /// The owner of the reader's waiter that was dropped since the last attempt.
    dropped: Arc<Mutex<Option<OwnerId>>>,
    /// Whether [`Waiter::is_first`] works, by which the client notices a stuck entry.
    reports_turn: bool,
}

#[async_trait]
impl LeaseBackend for Stale {
    fn profile(&self) -> &Profile {
        self.inner.profile()
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        *self.dropped.lock().expect("not poisoned") = None;
        self.inner.acquire(request).await
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        self.inner.renew(renewals).await
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.inner.release(request).await
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.inner.inspect(name).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        if !request.is_joint {
            return self.inner.waiter(request).await;
        }
        let mut request = request.clone();
        request.owner = self.dropped.lock().expect("not poisoned").take().unwrap_or(request.owner);
        let inner = self.inner.waiter(&request).await?;
        let (dropped, reports_turn) = (Arc::clone(&self.dropped), self.reports_turn);
        Ok(Box::new(StaleWaiter { inner, owner: request.owner, dropped, reports_turn }))
    }

    fn facets(&self) -> Facets<'_> {
        self.inner.facets()
    }

    async fn close(&self) {
        self.inner.close().await;
    }
}

#[derive(Debug)]
struct StaleWaiter {
    inner: Box<dyn Waiter>,
    owner: OwnerId,
    dropped: Arc<Mutex<Option<OwnerId>>>,
    reports_turn: bool,
}

#[async_trait]
impl Waiter for StaleWaiter {
    async fn wait(&mut self, seen: &Contention) {
        self.inner.wait(seen).await;
    }

    fn is_first(&self) -> bool {
        self.reports_turn && self.inner.is_first()
    }

    async fn leave(&mut self) {
        self.inner.leave().await;
    }
}

impl Drop for StaleWaiter {
    fn drop(&mut self) {
        *self.dropped.lock().expect("not poisoned") = Some(self.owner);
    }
}
