//! Leases on ZooKeeper: what is asked of the store, and in which order.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{
    AcquireRequest, Attempt, BackendContext, BackendError, Declared, Durability, Expiry, Facets, Inspection,
    LeaseBackend, LeaseName, Profile, ReleaseRequest, Released, RenewAnswer, Renewal, TokenSource, TtlChange,
    WaitMode, Waiter, async_trait,
};

use crate::core::Store;
use crate::wait::waiter::ZkWaiter;
use crate::{SCHEME, ZkConfig};

/// Calls are pipelined. A small server answers this many well within their timeout.
const CONCURRENT_CALLS: usize = 128;

/// Leases on a ZooKeeper ensemble. Clones share its sessions.
///
/// # Contract
/// * An uncontended acquire and a release are one replicated write each, and one round trip.
/// * All names of one ttl share a session; a renewal of all of them is one heartbeat.
/// * A grant's deadline is counted from the last acknowledged write on its session.
/// * A dropped future leaves at most one request in flight.
#[derive(Clone, Debug)]
pub struct ZkBackend {
    pub(crate) store: Arc<Store>,
}

impl ZkBackend {
    /// The profile of every ZooKeeper backend, with the ttl range of servers with default settings. A
    /// connected backend has the range that its servers' session timeouts allow.
    pub const PROFILE: Profile = {
        let mut profile = Profile::new(SCHEME)
            .with_ttl_range(Duration::from_secs(4), Duration::from_secs(40), Duration::from_millis(1))
            // Servers count by a monotonic clock, and end sessions late rather than early.
            .with_margin(Duration::from_millis(5))
            .with_batch_max(1024)
            .with_wait(WaitMode::Notify)
            .with_durability(Durability::Replicated)
            .with_keep_for(Declared::Yes)
            .with_reader_keep_for(Declared::Yes);
        profile.expiry = Expiry::Session;
        profile.restarts_ttls = true;
        profile = profile.with_strict_queue();
        profile.queue = Declared::Yes;
        profile.shared = Declared::Yes;
        profile.token = TokenSource::Native;
        profile.ttl_change = TtlChange::Refused;
        profile
    };

    /// Connects to the ensemble, learns its session timeout bounds, and creates the store's nodes if they are
    /// missing.
    ///
    /// # Errors
    /// | kind | when |
    /// |---|---|
    /// | [`ConfigInvalid`](leasehold_core::ErrorKind::ConfigInvalid) | a setting is wrong; the servers' sessions leave no room for leases |
    /// | [`PermissionDenied`](leasehold_core::ErrorKind::PermissionDenied) | the login is refused, or lacks a right below the root |
    /// | [`Unavailable`](leasehold_core::ErrorKind::Unavailable), [`Timeout`](leasehold_core::ErrorKind::Timeout) | nobody listens there, there is no majority |
    /// | [`Corrupt`](leasehold_core::ErrorKind::Corrupt) | the node of the tokens holds something else |
    /// | [`Closed`](leasehold_core::ErrorKind::Closed) | the watchdog behind `context` has stopped |
    ///
    /// # Cancel safety
    /// At most the store's own nodes are created.
    pub async fn connect(config: ZkConfig, context: BackendContext) -> Result<Self, BackendError> {
        context.report_timeouts(config.connect_timeout, config.op_timeout);
        Ok(ZkBackend { store: Store::connect(config, context, Self::PROFILE).await? })
    }

    /// How many calls were made so far, and how many sessions.
    pub fn counters(&self) -> (u64, u64) {
        self.store.link.counters()
    }

    /// For tests: with `true`, expired nodes stay, as if every delete failed.
    #[doc(hidden)]
    pub fn keep_ends(&self, keeps: bool) {
        self.store.keeps_ends.store(keeps, std::sync::atomic::Ordering::Relaxed);
    }

    /// The sessions that keep names, for tests that end them from outside.
    #[doc(hidden)]
    pub fn sessions(&self) -> Vec<zookeeper_client::SessionInfo> {
        let sessions = self.store.pool.sessions();
        sessions.iter().filter_map(|session| Some(session.client().ok()?.into_session())).collect()
    }
}

#[async_trait]
impl LeaseBackend for ZkBackend {
    fn profile(&self) -> &Profile {
        &self.store.profile
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.store.profile.refuse(request)?;
        let attempt = self.store.acquire(request).await;
        attempt.inspect_err(|e| self.store.link.pace.failed(e)).map_err(|e| e.with_name(&request.name))
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        if renewals.is_empty() {
            return Vec::new();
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
        self.store.profile.refuse(request)?;
        let waiter = ZkWaiter::new(&self.store, request).await;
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
        let store = &self.store;
        if store.link.is_closed() {
            return;
        }
        let give_up = store.link.now() + store.link.config.op_timeout;
        store.link.close();
        store.closing.send_replace(true);
        store.table.ring();
        // With them goes what they keep: a session has no life without its process.
        store.pool.close(&store.link, give_up).await;
    }
}
