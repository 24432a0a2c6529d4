//! Leases on a Redis server: the backend, and which server each call goes to.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::Backoff;
use leasehold_core::{BackendContext, BackendError, Durability, LeaseName, Profile, Token, WaitMode};
use redis::{Cmd, Value};

use crate::cluster::{All, Cluster};
use crate::conn::connector::Purpose;
use crate::core::{Counters, Request, Store};
use crate::error::Does;
use crate::lease::calls::Reading;
use crate::lease::record::Snapshot;
use crate::{RedisConfig, SCHEME};

/// How often a call follows a name of a cluster that moves. One move is usual, and another one a coincidence.
pub(crate) const MOVES_MAX: u32 = 3;
/// How often a call is repeated while the keys of its name are being migrated, and the pauses in between.
pub(crate) const MIGRATION_TRIES: u32 = 5;
pub(crate) const MIGRATION_PAUSES: Backoff = Backoff::new(Duration::from_millis(5), Duration::MAX);

/// Makes a call at the server that has a slot, and again where that has moved to.
macro_rules! at {
    ($backend:expr, $op:expr, $slot:expr, $store:ident => $call:expr) => {{
        let slot = $slot;
        let (mut moves, mut tries) = (0, 0);
        loop {
            let mut answer = match $backend.server($op, slot).await {
                Ok($store) => $call.await,
                Err(error) => Err(error),
            };
            if let Some($store) = answer.as_ref().err().and_then(|error| $backend.importing(slot, error)) {
                answer = Box::pin($call).await;
            }
            match answer {
                Err(error)
                    if $crate::lease::resharding::is_migrating(&error)
                        && tries < $crate::backend::MIGRATION_TRIES =>
                {
                    $backend.store.context.sleep($crate::backend::MIGRATION_PAUSES.after(tries)).await;
                    tries += 1;
                }
                Err(error) if $backend.has_moved(slot, &error) && moves < $crate::backend::MOVES_MAX => {
                    moves += 1
                }
                answer => break answer,
            }
        }
    }};
}
pub(crate) use at;

/// Leases on a Redis or Valkey server, or on a cluster of them. Clones share its connections.
///
/// # Contract
/// * An acquire and a release are one round trip each, and so is a batch of renewals (in a cluster, one per
///   slot, sent concurrently). Waiting for replicas makes it two.
/// * Lease and token are written in one atomic step of the server.
/// * A dropped future leaves at most one request in flight; the server refuses an attempt that arrives after
///   its timeout.
#[derive(Clone, Debug)]
pub struct RedisBackend {
    /// The server. Of a cluster what all its nodes have in common.
    pub(crate) store: Arc<Store>,
    pub(crate) cluster: Option<Arc<Cluster>>,
}

impl RedisBackend {
    /// The profile of every Redis backend.
    pub const PROFILE: Profile = Profile::new(SCHEME)
        .with_joint_renewal(leasehold_core::Declared::Yes)
        .with_reader_keep_for(leasehold_core::Declared::Yes)
        .with_shared(leasehold_core::Declared::Yes)
        .with_ttl_range(
            Duration::from_millis(100),
            Duration::from_secs(366 * 24 * 3600),
            Duration::from_millis(1),
        )
        // The server counts in whole milliseconds of its wall clock.
        .with_margin(Duration::from_millis(1))
        .with_batch_max(512)
        .with_attempts_max(256)
        .with_wait(WaitMode::Notify)
        .with_order(leasehold_core::Order::Fifo)
        // With the server's usual settings a grant may be gone after its restart; only tokens go on rising.
        .with_durability(Durability::Process);
    /// The profile when neither a restart nor a failover loses an acknowledged grant:
    /// [`RedisConfig::wait_replicas`] covers all replicas, and the server has `appendfsync always`.
    pub const PROFILE_REPLICATED: Profile = Self::PROFILE.with_durability(Durability::Replicated);

    /// Connects to the server, and refuses one that cannot keep leases.
    ///
    /// # Errors
    /// | kind | when |
    /// |---|---|
    /// | [`ConfigInvalid`](leasehold_core::ErrorKind::ConfigInvalid) | a setting is wrong; certificates do not fit; the server is too old, a replica, of another kind than the address says, or may evict leases |
    /// | [`PermissionDenied`](leasehold_core::ErrorKind::PermissionDenied) | the login or a right of it is refused |
    /// | [`Unavailable`](leasehold_core::ErrorKind::Unavailable) | nobody listens there, the server is loading or full |
    /// | [`Closed`](leasehold_core::ErrorKind::Closed) | the watchdog behind `context` has stopped |
    ///
    /// # Cancel safety
    /// Nothing is written to the store.
    pub async fn connect(config: RedisConfig, context: BackendContext) -> Result<Self, BackendError> {
        context.report_timeouts(config.connect_timeout, config.op_timeout);
        config.validate()?;
        if let Some((store, cluster)) = Cluster::connect(&config, &context).await? {
            return Ok(RedisBackend { store, cluster: Some(cluster) });
        }
        Ok(RedisBackend { store: Store::connect(config, context).await?, cluster: None })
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

    /// How many channels are subscribed to.
    #[doc(hidden)]
    pub fn channels(&self) -> usize {
        self.store.hub.topics()
    }

    /// The server that has a slot.
    pub(crate) async fn server(&self, op: &'static str, slot: u16) -> Result<Arc<Store>, BackendError> {
        match &self.cluster {
            None => Ok(Arc::clone(&self.store)),
            // Every acquire and release copies its whole future to the heap. Boxing this look-up keeps that small, at the cost
            // of one allocation for each call to a cluster.
            Some(cluster) => Box::pin(cluster.store(op, slot)).await,
        }
    }

    /// All servers.
    pub(crate) async fn servers(&self, op: &'static str) -> Result<Vec<Arc<Store>>, BackendError> {
        match &self.cluster {
            None => Ok(vec![Arc::clone(&self.store)]),
            Some(cluster) => cluster.primaries(op).await,
        }
    }

    /// All servers, for whoever visits all names.
    pub(crate) async fn all(&self, op: &'static str) -> Result<All, BackendError> {
        match &self.cluster {
            None => Ok(All::alone(&self.store)),
            Some(cluster) => cluster.all(op).await,
        }
    }

    /// Whether a call is to be made again, at another server: this one has done nothing.
    pub(crate) fn has_moved(&self, slot: u16, error: &BackendError) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.has_moved(slot, error))
    }

    /// The node that an `ASK` names.
    pub(crate) fn importing(&self, slot: u16, error: &BackendError) -> Option<Arc<Store>> {
        self.cluster.as_ref()?.importing(slot, error)
    }

    /// The slot of a name.
    pub(crate) fn slot(&self, name: &LeaseName) -> u16 {
        self.store.keys.slot_of(name)
    }

    /// Runs a script that writes, at the server that has its keys.
    pub(crate) async fn run(
        &self,
        op: &'static str,
        slot: u16,
        request: &Request,
    ) -> Result<Value, BackendError> {
        at!(self, op, slot, server => server.run(server.new_call(op), Does::Write, Purpose::Calls, request))
    }

    /// Sends a plain command that reads.
    pub(crate) async fn read(
        &self,
        op: &'static str,
        slot: u16,
        command: &Cmd,
    ) -> Result<Value, BackendError> {
        at!(self, op, slot, server => server.command(op, Does::Read, command))
    }

    /// Names of one slot as they are, and the floor of those of them that have none.
    pub(crate) async fn look(
        &self,
        op: &'static str,
        names: &[&LeaseName],
    ) -> Result<(Option<Token>, Vec<Result<Snapshot, BackendError>>), BackendError> {
        let slot = names.first().map_or(0, |name| self.slot(name));
        at!(self, op, slot, server => server.look(server.new_call(op), Purpose::Calls, names, Reading::Holders))
    }
}
