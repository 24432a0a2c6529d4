//! Nodes that are late with their ids, or with a write.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{Either, join, select};
use leasehold_core::backend::{
    AcquireRequest, Attempt, Facets, Fenced, FencedStore, FencedValue, LeaseBackend, ManualClock, OwnerId,
    Profile, ReleaseRequest, RenewAnswer, Renewal, Waiter, async_trait,
};
use leasehold_core::{
    BackendError, Effect, ErrorKind, Inspection, LeaseName, MemoryBackend, Released, Token, Watchdog,
};
use tokio::sync::Mutex;

use crate::QuorumBackend;
use crate::snapshot::Replica;

const MAX_TTL: Duration = Duration::from_secs(60);

/// A node whose list of fenced keys, and so of its ids, can time out.
#[derive(Debug)]
struct Node {
    store: MemoryBackend,
    is_slow: AtomicBool,
    /// Writes of fenced values wait while this is locked.
    writes: Mutex<()>,
    next_call_takes: Mutex<Duration>,
}

#[async_trait]
impl LeaseBackend for Node {
    fn profile(&self) -> &Profile {
        self.store.profile()
    }
    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let delay = std::mem::take(&mut *self.next_call_takes.lock().await);
        // Only the reply is late, so that all nodes issue the same token.
        let answer = self.store.acquire(request).await;
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        answer
    }
    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        let delay = std::mem::take(&mut *self.next_call_takes.lock().await);
        tokio::time::sleep(delay).await;
        self.store.renew(renewals).await
    }
    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.store.release(request).await
    }
    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.store.inspect(name).await
    }
    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.store.waiter(request).await
    }
    fn facets(&self) -> Facets<'_> {
        let mut facets = self.store.facets();
        facets.fenced = Some(self);
        facets
    }
    async fn close(&self) {}
}

#[async_trait]
impl FencedStore for Node {
    async fn advance(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        self.store.advance(name, token).await
    }
    async fn put(
        &self,
        name: &LeaseName,
        key: &str,
        value: &[u8],
        token: Token,
    ) -> Result<Fenced, BackendError> {
        drop(self.writes.lock().await);
        self.store.put(name, key, value, token).await
    }
    async fn get(&self, name: &LeaseName, key: &str) -> Result<Option<FencedValue>, BackendError> {
        self.store.get(name, key).await
    }
    async fn list(&self, name: &LeaseName, prefix: &str) -> Result<Vec<String>, BackendError> {
        if self.is_slow.load(Ordering::SeqCst) {
            return Err(BackendError::new(ErrorKind::Timeout, Effect::None, "test", "list", "too slow"));
        }
        self.store.list(name, prefix).await
    }
    async fn purge(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        self.store.purge(name, token).await
    }
}

async fn connect(nodes: &[Arc<Node>], max_ttl: Duration, watchdog: &Watchdog) -> QuorumBackend {
    let stores = nodes.iter().map(|node| Arc::clone(node) as Arc<dyn LeaseBackend>).collect();
    QuorumBackend::connect(stores, max_ttl, watchdog.context()).await.expect("connected")
}

async fn founded(watchdog: &Watchdog) -> [Arc<Node>; 3] {
    let node = |()| {
        Arc::new(Node {
            store: MemoryBackend::new(watchdog.context()),
            is_slow: false.into(),
            writes: Mutex::new(()),
            next_call_takes: Mutex::default(),
        })
    };
    let nodes = [(); 3].map(node);
    connect(&nodes, MAX_TTL, watchdog).await;
    nodes
}

/// Connects while the `slow` nodes do not show their ids.
async fn connect_without(
    slow: &[Arc<Node>],
    nodes: &[Arc<Node>],
    max_ttl: Duration,
    watchdog: &Watchdog,
) -> QuorumBackend {
    slow.iter().for_each(|node| node.is_slow.store(true, Ordering::SeqCst));
    let quorum = connect(nodes, max_ttl, watchdog).await;
    slow.iter().for_each(|node| node.is_slow.store(false, Ordering::SeqCst));
    quorum
}

async fn acquire(store: &dyn LeaseBackend, watchdog: &Watchdog) -> Result<Attempt, BackendError> {
    let name = LeaseName::new("job").expect("legal");
    store.acquire(&AcquireRequest::new(name, OwnerId::random(), MAX_TTL / 2, watchdog.context().now())).await
}

#[tokio::test]
async fn other_terms_are_refused_though_the_ids_were_late() {
    let watchdog = Watchdog::start().expect("threads");
    let nodes = founded(&watchdog).await;
    let other = connect_without(&nodes, &nodes, MAX_TTL * 2, &watchdog).await;
    let error = acquire(&other, &watchdog).await.expect_err("another max_ttl");
    assert!(error.kind() == ErrorKind::ConfigInvalid && error.message().contains("founded with"), "{error}");

    let nodes = founded(&watchdog).await;
    let same = connect_without(&nodes, &nodes, MAX_TTL, &watchdog).await;
    assert!(matches!(acquire(&same, &watchdog).await, Ok(Attempt::Granted(_))));
}

#[tokio::test]
async fn a_member_of_another_quorum_has_no_vote_though_its_ids_were_late() {
    let watchdog = Watchdog::start().expect("threads");
    let ([a, b, c], [foreign, ..]) = (founded(&watchdog).await, founded(&watchdog).await);
    // A holder with the votes of these two.
    for node in [&a, &b] {
        assert!(matches!(acquire(&**node, &watchdog).await, Ok(Attempt::Granted(_))));
    }
    let nodes = [foreign, b, c];
    let mixed = connect_without(&nodes[..1], &nodes, MAX_TTL, &watchdog).await;
    let attempt = acquire(&mixed, &watchdog).await;
    assert!(!matches!(attempt, Ok(Attempt::Granted(_))), "a second holder");
}

#[tokio::test]
async fn a_longer_ttl_waits_for_a_majority_that_has_no_earlier_call_in_flight() {
    let watchdog = Watchdog::start().expect("threads");
    let nodes = founded(&watchdog).await;
    let quorum = connect(&nodes, MAX_TTL, &watchdog).await;
    let Ok(Attempt::Granted(grant)) = acquire(&quorum, &watchdog).await else { panic!("the name is free") };
    // Until the slowest node has the grant too.
    for node in &nodes {
        while node.inspect(&grant.name).await.expect("in memory").holder().is_none() {
            tokio::task::yield_now().await;
        }
    }
    for (slow, delay, asked) in [(2, MAX_TTL, MAX_TTL / 2), (0, Duration::from_millis(100), MAX_TTL / 4 * 3)]
    {
        *nodes[slow].next_call_takes.lock().await = delay;
        let answers = quorum.renew(&[Renewal::new(grant.claim(), asked, watchdog.context().now())]).await;
        assert!(matches!(answers[..], [Ok(RenewAnswer::Renewed { ttl, .. })] if ttl >= asked), "{answers:?}");
    }
}

#[tokio::test]
async fn a_repeated_acquire_for_a_longer_ttl_gets_all_of_it() {
    let watchdog = Watchdog::start().expect("threads");
    let nodes = founded(&watchdog).await;
    let quorum = connect(&nodes, MAX_TTL, &watchdog).await;
    let (name, owner) = (LeaseName::new("job").expect("valid"), OwnerId::random());
    for (slow, delay, asked) in [(2, MAX_TTL, MAX_TTL / 2), (0, Duration::from_millis(100), MAX_TTL)] {
        *nodes[slow].next_call_takes.lock().await = delay;
        let request = AcquireRequest::new(name.clone(), owner, asked, watchdog.context().now());
        let answer = quorum.acquire(&request).await;
        assert!(matches!(&answer, Ok(Attempt::Granted(grant)) if grant.ttl >= asked), "{answer:?}");
    }
}

/// Otherwise a short-lived client leaves no copy for the case that the faster nodes restart from snapshots.
#[tokio::test]
async fn closing_waits_for_the_write_to_a_slow_node() {
    let clock = ManualClock::new();
    let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
    let name = LeaseName::new("job").expect("legal");
    let nodes = founded(&watchdog).await;
    let quorum = connect(&nodes, MAX_TTL, &watchdog).await;
    let held_up = nodes[2].writes.lock().await;

    // Time passes only during the write, so closing cannot time out.
    let ticking = pin!(async {
        loop {
            tokio::time::sleep(Duration::from_millis(1)).await;
            clock.advance(Duration::from_millis(1));
        }
    });
    let written = select(quorum.put(&name, "step", b"done", Token::FIRST), ticking).await;
    assert!(matches!(written, Either::Left((Ok(Fenced::Accepted), _))), "a majority is enough");

    let left_behind = async {
        quorum.close().await;
        Replica { store: &nodes[2].store, name: &name }.load().await.expect("in memory")
    };
    let ((_, copy), ()) = join(left_behind, async { drop(held_up) }).await;
    assert!(copy.values.contains_key("step"), "the slow node lacks the write");
}
