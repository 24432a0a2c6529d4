//! Leases on etcd: what is asked of the store, and in which order.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::{
    AcquireRequest, Attempt, BackendContext, BackendError, Declared, Durability, Facets, Inspection,
    LeaseBackend, LeaseName, Profile, ReleaseRequest, Released, RenewAnswer, Renewal, TokenSource, TtlChange,
    WaitMode, Waiter, async_trait,
};

use crate::core::Store;
use crate::lease::shared_lease::revoke;
use crate::wait::waiter::EtcdWaiter;
use crate::{EtcdConfig, SCHEME};

/// Calls share one connection. A small server answers this many well within their timeout.
const CONCURRENT_CALLS: usize = 128;

/// Leases on an etcd cluster. Clones share its connection.
///
/// # Contract
/// * An uncontended acquire and a release are one transaction each: one replicated write, also for a reader.
/// * Waiters of all processes are served in arrival order; the end of a lease wakes one of them, or a run of readers.
/// * All exclusive grants of one ttl share etcd leases; a renewal of all of them is a keep-alive and a read.
/// * A grant's deadline is counted from the lease's last acknowledged keep-alive.
/// * A dropped future leaves at most one request in flight.
#[derive(Clone, Debug)]
pub struct EtcdBackend {
    pub(crate) store: Arc<Store>,
}

impl EtcdBackend {
    /// The profile of every etcd backend.
    pub const PROFILE: Profile = {
        let mut profile = Profile::new(SCHEME)
            // Stock servers keep no lease shorter than 2 s, and count in whole seconds.
            .with_ttl_range(
                Duration::from_secs(2),
                Duration::from_secs(30 * 24 * 3600),
                Duration::from_secs(1),
            )
            // Servers count by a monotonic clock, round up, and end leases late rather than early.
            .with_margin(Duration::from_millis(5))
            .with_batch_max(512)
            .with_wait(WaitMode::Notify)
            .with_durability(Durability::Replicated)
            .with_shared(Declared::Yes)
            .with_joint_renewal(Declared::Yes)
            .with_reader_keep_for(Declared::Yes)
            .with_keep_for(Declared::Yes);
        profile = profile.with_strict_queue();
        profile.queue = Declared::Yes;
        profile.restarts_ttls = true;
        profile.token = TokenSource::Native;
        profile.ttl_change = TtlChange::Move;
        profile
    };

    /// Connects to the cluster, and creates the token key if it is missing.
    ///
    /// # Errors
    /// | kind | when |
    /// |---|---|
    /// | [`ConfigInvalid`](leasehold_core::ErrorKind::ConfigInvalid) | a setting is wrong; certificates cannot be read |
    /// | [`PermissionDenied`](leasehold_core::ErrorKind::PermissionDenied) | the login is refused, or lacks a right under the prefix |
    /// | [`Unavailable`](leasehold_core::ErrorKind::Unavailable), [`Timeout`](leasehold_core::ErrorKind::Timeout) | nobody listens there, there is no leader |
    /// | [`Corrupt`](leasehold_core::ErrorKind::Corrupt) | the key of the tokens holds something else |
    /// | [`Closed`](leasehold_core::ErrorKind::Closed) | the watchdog behind `context` has stopped |
    ///
    /// # Cancel safety
    /// At most the token key is written.
    pub async fn connect(config: EtcdConfig, context: BackendContext) -> Result<Self, BackendError> {
        context.report_timeouts(config.connect_timeout, config.op_timeout);
        Ok(EtcdBackend { store: Store::connect(config, context).await? })
    }

    /// How many calls were made so far, and how many connections.
    pub fn counters(&self) -> (u64, u64) {
        (self.store.link.calls(), self.store.link.members.made())
    }

    /// How many ttls, etcd leases and streams are remembered, and keep-alives that were not believed, for tests.
    #[doc(hidden)]
    pub fn sizes(&self) -> (usize, usize, usize, u64) {
        let (classes, leases, streams) = self.store.pool.sizes();
        (classes, leases, streams, self.store.stale.load(std::sync::atomic::Ordering::Relaxed))
    }

    /// For tests: how many of this process's grants were looked up so far.
    #[doc(hidden)]
    pub fn work(&self) -> u64 {
        self.store.table.lookups()
    }

    /// For tests: with `true`, every delete of an expired grant fails from now on.
    #[doc(hidden)]
    pub fn keep_ends(&self, keeps: bool) {
        self.store.keeps_ends.store(keeps, std::sync::atomic::Ordering::Relaxed);
    }

    /// For tests: with `true`, keep-alives get no response from now on; other requests are unaffected.
    #[doc(hidden)]
    pub fn stall_keep_alives(&self, stalls: bool) {
        self.store.link.stalls_keep_alives.store(stalls, std::sync::atomic::Ordering::Relaxed);
    }
}

#[async_trait]
impl LeaseBackend for EtcdBackend {
    fn profile(&self) -> &Profile {
        &Self::PROFILE
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        Self::PROFILE.refuse(request)?;
        self.store.link.members.refuse_two_clusters("acquire").map_err(|e| e.with_name(&request.name))?;
        self.store.acquire(request).await.map_err(|e| e.with_name(&request.name))
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        if renewals.is_empty() {
            return Vec::new();
        }
        if let Err(error) = self.store.link.members.refuse_two_clusters("renew") {
            return renewals
                .iter()
                .map(|renewal| Err(error.clone().with_name(&renewal.claim.name)))
                .collect();
        }
        self.store.renew_all(renewals).await
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.store.release(request).await.map_err(|e| e.with_name(&request.claim.name))
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.store.inspect(name).await.map_err(|e| e.with_name(name))
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        Self::PROFILE.refuse(request)?;
        let waiter = EtcdWaiter::new(&self.store, request).await;
        Ok(Box::new(waiter.map_err(|e| e.with_name(&request.name))?))
    }

    fn facets(&self) -> Facets<'_> {
        let mut facets = Facets::default();
        facets.concurrent_calls = Some(CONCURRENT_CALLS);
        facets.admin = Some(self);
        facets.fenced = Some(self);
        facets.examine = Some(self);
        facets.movable = Some(self);
        facets.sweep = Some(self);
        facets.observe = Some(self);
        facets.last_grants = Some(self);
        facets.convert = Some(self);
        facets.waiters = Some(self);
        facets.checks_rivals = true;
        facets
    }

    async fn close(&self) {
        const OP: &str = "close";
        let store = &self.store;
        if store.link.is_closed() {
            return;
        }
        // What nobody is on is given back, if it has no keys; what is held stays, and runs out by itself.
        let call = store.link.begin(OP);
        store.leave_all(call).await;
        join_all(store.pool.close().into_iter().map(|lease| revoke(&store.link, lease, call))).await;
        store.link.close();
        store.closing.send_replace(true);
        store.table.ring();
    }
}
