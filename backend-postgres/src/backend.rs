//! The traits: what is asked in which order.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{Forgetful, Incarnation};
use leasehold_core::{
    AcquireRequest, Attempt, BackendContext, BackendError, Declared, Durability, Facets, Inspection,
    LeaseBackend, LeaseName, Order, Profile, ReleaseRequest, Released, RenewAnswer, Renewal, Semaphore,
    WaitMode, WaitQueue as _, Waiter, async_trait,
};

use crate::core::Store;
use crate::error::{Does, strange};
use crate::wait::queue::Queue;
use crate::wait::ringing;
use crate::{Counters, Mode, Pooler, PostgresConfig, SCHEME};

/// Leases in a PostgreSQL database, as rows. Cloning shares the connections.
#[derive(Clone, Debug)]
pub struct PostgresBackend {
    pub(crate) store: Arc<Store>,
}

impl PostgresBackend {
    /// The profile of a backend with leases in rows, unless it is behind a pooler ([`POOLED`](Self::POOLED)).
    pub const PROFILE: Profile = Profile::new(SCHEME)
        .with_joint_renewal(Declared::Yes)
        .with_reader_keep_for(Declared::Yes)
        .with_shared(Declared::Yes)
        .with_ttl_range(
            Duration::from_millis(100),
            Duration::from_secs(366 * 24 * 3600),
            Duration::from_micros(1),
        )
        .with_margin(Duration::from_millis(1))
        .with_batch_max(1_000)
        .with_wait(WaitMode::Notify)
        .with_order(Order::Fifo)
        .with_durability(Durability::Disk);

    /// The profile of a backend whose leases are session-level locks. A grant's row expires after its ttl;
    /// the holder also loses the lease when its connection ends.
    pub const ADVISORY: Profile = {
        let mut profile = Self::PROFILE
            .with_joint_renewal(Declared::No)
            .with_shared(Declared::No)
            .with_ttl_range(
                // A connection may have to be opened first.
                Duration::from_secs(1),
                // The server counts idle time in ms, as a signed number of 32 bits.
                Duration::from_secs(20 * 24 * 3600),
                Duration::from_millis(1),
            )
            // Each is a statement on a connection of its own: in one call a silent one would keep the others' answers.
            .with_batch_max(1);
        profile.name = "postgres-advisory";
        profile
    };

    /// The profile of a backend behind a pooler in transaction mode: each call takes four round trips instead
    /// of one, so the minimum ttl is longer, and waiters poll.
    pub const POOLED: Profile = {
        let mut profile = Self::PROFILE
            .with_ttl_range(Duration::from_millis(500), Self::PROFILE.ttl_max, Self::PROFILE.ttl_granularity)
            .with_wait(WaitMode::Poll)
            .with_order(Order::Unordered);
        profile.name = "postgres-pooler";
        profile
    };

    /// Connects to the primary, creates or upgrades the tables if allowed, and rejects a server that cannot keep
    /// leases.
    ///
    /// # Errors
    /// | kind | when |
    /// |---|---|
    /// | [`ConfigInvalid`](leasehold_core::ErrorKind::ConfigInvalid) | a setting is wrong; certificates do not fit; tables are missing or old and must not be changed, or newer; the server is too old, or a pooler stands between that was not declared, in [`Mode::Advisory`]; the schema has objects of others under our names |
    /// | [`PermissionDenied`](leasehold_core::ErrorKind::PermissionDenied) | the login or a right is refused |
    /// | [`Unavailable`](leasehold_core::ErrorKind::Unavailable) | nobody listens there, no host is a primary, the server is starting or full |
    /// | [`Closed`](leasehold_core::ErrorKind::Closed) | the watchdog behind `context` has stopped |
    ///
    /// # Cancel safety
    /// The tables may have been created or upgraded; no lease is touched.
    pub async fn connect(config: PostgresConfig, context: BackendContext) -> Result<Self, BackendError> {
        context.report_timeouts(config.connect_timeout, config.op_timeout);
        Ok(PostgresBackend { store: Store::connect(config, context).await? })
    }

    pub(crate) fn profile_of(config: &PostgresConfig) -> &'static Profile {
        match (config.mode, config.pooler) {
            (Mode::Rows, Pooler::None) => &Self::PROFILE,
            (Mode::Rows, Pooler::Session) => {
                const { &Self::PROFILE.with_order(Order::Unordered).with_wait(WaitMode::Poll) }
            }
            (Mode::Rows, Pooler::Transaction) => &Self::POOLED,
            (Mode::Advisory, Pooler::Session) => {
                const { &Self::ADVISORY.with_order(Order::Unordered).with_wait(WaitMode::Poll) }
            }
            (Mode::Advisory, _) => &Self::ADVISORY,
        }
    }

    /// Rejects what this store does not offer.
    fn refuse(&self, request: &AcquireRequest) -> Result<(), BackendError> {
        let is_permits = matches!(request.mode, leasehold_core::Mode::Permits(_)) && self.store.has_modes();
        if is_permits && Semaphore::of(&request.name).is_some() {
            return self.profile().refuse_ttl(request.store_ttl).map_err(|e| e.with_name(&request.name));
        }
        self.profile().refuse(request)
    }

    /// The request and connection counters.
    pub fn counters(&self) -> Counters {
        self.store.counters()
    }

    /// For tests: assumes that the server's clock is behind by this much.
    #[doc(hidden)]
    pub fn learn_server_time(&self, behind: Duration) {
        let (clock, now) = (&self.store.conn.clock, self.store.now());
        clock.learn(clock.at(now).saturating_sub(behind.as_micros() as u64), now);
    }

    /// How many names are waited for.
    #[doc(hidden)]
    pub fn waited_names(&self) -> usize {
        self.store.hub.wakeups.names()
    }

    /// Collects rows that are free and were granted longer ago than `kept_for`, for tests.
    #[doc(hidden)]
    pub async fn collect(&self, kept_for: Duration) -> Result<(), BackendError> {
        crate::lease::upkeep::collect_all(&self.store, kept_for).await.map(drop)
    }
}

#[async_trait]
impl LeaseBackend for PostgresBackend {
    fn profile(&self) -> &Profile {
        Self::profile_of(&self.store.config)
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.refuse(request)?;
        self.store.recheck_replication(request.store_ttl);
        let attempt = self.store.attempt(request).await;
        attempt.inspect_err(|e| self.store.conn.pace.failed(e)).map_err(|e| e.with_name(&request.name))
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        if renewals.is_empty() {
            return Vec::new();
        }
        self.store.renew_all(renewals).await
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        if self.store.entries.take(&request.claim.owner) {
            // An entry that stays expires.
            let _ = Queue::new(&self.store).leave(&request.claim).await;
        }
        self.store.release_and_ring(request).await.map_err(|e| e.with_name(&request.claim.name))
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        const OP: &str = "inspect";
        let mut looks = self.store.look(OP, &[name]).await.map_err(|e| e.with_name(name))?;
        let look = looks.pop().ok_or_else(|| strange(OP, Does::Read))??;
        Ok(look.inspection(name.clone()))
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.refuse(request)?;
        let store = &self.store;
        store.conn.refuse_closed("waiter")?;
        ringing::start(store, request).await.map_err(|e| e.with_name(&request.name))
    }

    fn facets(&self) -> Facets<'_> {
        let mut facets = Facets::default();
        facets.concurrent_calls = Some(self.store.config.calls_max());
        facets.admin = Some(self);
        facets.audit = Some(self);
        facets.convert = (self.store.config.mode == Mode::Rows).then_some(self);
        facets.fenced = Some(self);
        facets.forgetful = self.store.config.recovery_delay.then_some(self);
        facets.examine = Some(self);
        facets.grants_permits = self.store.has_modes();
        facets.checks_rivals = true;
        facets.member = Some(self);
        facets.movable = Some(self);
        facets.sweep = Some(self);
        facets.observe = Some(self);
        facets.last_grants = Some(self);
        facets.waiters = Some(self);
        facets
    }

    async fn close(&self) {
        self.store.close().await;
    }
}

impl Forgetful for PostgresBackend {
    fn incarnation(&self, _name: &LeaseName) -> Option<Arc<Incarnation>> {
        self.store.conn.identity.as_ref()?.latest()
    }
}
