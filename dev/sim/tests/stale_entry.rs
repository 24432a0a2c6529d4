//! The search finds the deadlock of a reader that queues under an owner ID which it does not use.
//!
//! The wrapper here queues the first waiting reader of each process under another ID, so that the entry refuses the
//! reader's own attempts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Contention, Facets, Inspection, LeaseBackend, LeaseName, Mode,
    OwnerId, Profile, ReleaseRequest, Released, RenewAnswer, Renewal, Waiter, async_trait,
};
use leasehold_sim::{Modes, Wrap, simulate_behind};

/// Several times what the search needs.
const SEEDS_MAX: u64 = 100;

#[test]
fn a_stale_queue_entry_deadlocks_unless_the_client_drops_it() {
    let unguarded: Wrap = |inner| Arc::new(Stale { inner, was_used: false.into(), reports_turn: false });
    let guarded: Wrap = |inner| Arc::new(Stale { inner, was_used: false.into(), reports_turn: true });
    let violation = |seed, wrap| simulate_behind(seed, Some(Modes::Emulated), wrap).violation;
    let deadlocks = |seed: &u64| violation(*seed, unguarded).is_some_and(|it| it.starts_with("deadlock"));
    let seed = (0..SEEDS_MAX).find(deadlocks).expect("some seed finds the defect");
    println!("found by seed {seed}");
    if let Some(violation) = violation(seed, guarded) {
        panic!("the client keeps the stuck entry: seed {seed} breaks {violation}");
    }
}

#[derive(Debug)]
struct Stale {
    inner: Arc<dyn LeaseBackend>,
    was_used: AtomicBool,
    /// Whether [`Waiter::is_first`] works, by which the client notices a stuck entry.
    reports_turn: bool,
}

#[async_trait]
impl LeaseBackend for Stale {
    fn profile(&self) -> &Profile {
        self.inner.profile()
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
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
        if request.mode != Mode::Shared || self.was_used.swap(true, Ordering::Relaxed) {
            return self.inner.waiter(request).await;
        }
        let mut request = request.clone();
        request.owner = OwnerId::random();
        Ok(Box::new(StaleWaiter {
            inner: self.inner.waiter(&request).await?,
            reports_turn: self.reports_turn,
        }))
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
