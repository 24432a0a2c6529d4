//! Leases on a Redis server: what is asked of the store, and in which order.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{Either, join_all, select};
use futures_util::stream::FuturesUnordered;
use leasehold_core::{
    AcquireRequest, Attempt, BackendContext, BackendError, Durability, Facets, Inspection, LeaseBackend,
    LeaseName, Profile, ReleaseRequest, Released, RenewAnswer, Renewal, Token, WaitMode, WaitQueue as _,
    Waiter, async_trait,
};
use redis::{Cmd, Value};

use crate::cluster::{All, Cluster, Pending};
use crate::conn::connector::Purpose;
use crate::core::{Counters, Request, Store};
use crate::error::{Does, strange, timed_out};
use crate::lease::record::Snapshot;
use crate::lease::resharding::is_migrating;
use crate::wait::waiter::{Queues, RedisWaiter};
use crate::{RedisConfig, SCHEME};

/// How often a call follows a name of a cluster that moves. One move is usual, and another one a coincidence.
pub(crate) const MOVES_MAX: u32 = 3;
/// How often a call is repeated while the keys of its name are being migrated, and the first pause. The pauses double.
pub(crate) const MIGRATION_TRIES: u32 = 5;
pub(crate) const MIGRATION_PAUSE: Duration = Duration::from_millis(5);
/// A batch is answered when this part of the shortest ttl has passed and one node has answered: what others owe is
/// unknown then. The core gives a batch a sixth, and a node that hangs must not cost the leases of the others.
const OTHERS_AWAITED: u32 = 9;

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
                    let store = &$backend.store;
                    store
                        .context
                        .sleep_until(store.now() + $crate::backend::MIGRATION_PAUSE * (1 << tries))
                        .await;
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
        .with_ttl_range(
            Duration::from_millis(100),
            Duration::from_secs(366 * 24 * 3600),
            Duration::from_millis(1),
        )
        // The server counts in whole milliseconds of its wall clock.
        .with_margin(Duration::from_millis(1))
        .with_batch_max(512)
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
        config.validate()?;
        if let Some((store, cluster)) = Cluster::connect(&config, &context).await? {
            return Ok(RedisBackend { store, cluster: Some(cluster) });
        }
        Ok(RedisBackend { store: Store::connect(config, context).await?, cluster: None })
    }

    /// The request and connection counters.
    #[doc(hidden)]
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
        self.store.hub.channels()
    }

    /// The server that has a slot.
    pub(crate) async fn server(&self, op: &'static str, slot: u16) -> Result<Arc<Store>, BackendError> {
        match &self.cluster {
            None => Ok(Arc::clone(&self.store)),
            Some(cluster) => cluster.store(op, slot).await,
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
        at!(self, op, slot, server => {
            server.run(op, Does::Write, Purpose::Calls, request, server.now() + server.config.op_timeout)
        })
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
        at!(self, op, slot, server => {
            server.look(op, Purpose::Calls, names, server.now() + server.config.op_timeout)
        })
    }

    /// Renews a lease whose slot is being migrated, on the node that has its key.
    async fn renew_migrating(&self, slot: u16, renewal: &Renewal) -> Result<RenewAnswer, BackendError> {
        let answer = at!(self, "renew", slot, server => server.renew_one(renewal));
        answer.map_err(|e| e.with_name(&renewal.claim.name))
    }

    /// One script for each slot, all at once.
    async fn renew_by_slot(
        &self,
        cluster: &Arc<Cluster>,
        renewals: &[Renewal],
    ) -> Vec<Result<RenewAnswer, BackendError>> {
        let began = self.store.now();
        let mut slots: BTreeMap<u16, Vec<usize>> = BTreeMap::new();
        for (at, renewal) in renewals.iter().enumerate() {
            slots.entry(self.slot(&renewal.claim.name)).or_default().push(at);
        }
        let asked = slots.into_iter().map(|(slot, places)| async move {
            let batch: Vec<Renewal> = places.iter().map(|at| renewals[*at].clone()).collect();
            let answers = renew_in(cluster, slot, &batch).await;
            let answers = batch.iter().zip(answers).map(|(renewal, answer)| async move {
                match answer {
                    Err(error) if is_migrating(&error) => Box::pin(self.renew_migrating(slot, renewal)).await,
                    answer => answer,
                }
            });
            let answers = join_all(answers).await;
            places.into_iter().zip(answers).collect::<Vec<_>>()
        });
        let mut asked: FuturesUnordered<_> = asked.collect();
        let shortest = renewals.iter().map(|renewal| renewal.store_ttl).min().unwrap_or_default();
        let mut limit = self.store.context.sleep_until(began + shortest / OTHERS_AWAITED);
        let mut answers: Vec<_> = renewals.iter().map(|_| None).collect();
        let mut next = asked.next().await;
        while let Some(answered) = next {
            for (at, answer) in answered {
                answers[at] = Some(answer);
            }
            next = match select(asked.next(), &mut limit).await {
                Either::Left((next, _)) => next,
                Either::Right(_) => None,
            };
        }
        let late = timed_out("renew", Does::Write, self.store.now().since(began));
        let late = |renewal: &Renewal| Err(late.clone().with_name(&renewal.claim.name));
        renewals
            .iter()
            .zip(answers)
            .map(|(renewal, answer)| answer.unwrap_or_else(|| late(renewal)))
            .collect()
    }
}

/// Renews names of one slot, and again where that has moved to.
async fn renew_in(
    cluster: &Arc<Cluster>,
    slot: u16,
    renewals: &[Renewal],
) -> Vec<Result<RenewAnswer, BackendError>> {
    let mut moves = 0;
    loop {
        let mut pending = Pending { cluster, slot, is_over: false };
        let answers = match cluster.store("renew", slot).await {
            Ok(server) => server.renew_all(renewals).await,
            Err(e) => renewals.iter().map(|r| Err(e.clone().with_name(&r.claim.name))).collect(),
        };
        pending.is_over = true;
        // One script carried them all.
        let has_moved = matches!(answers.first(), Some(Err(e)) if cluster.has_moved(slot, e));
        if !has_moved || moves == MOVES_MAX {
            return answers;
        }
        moves += 1;
    }
}

#[async_trait]
impl LeaseBackend for RedisBackend {
    fn profile(&self) -> &Profile {
        if self.store.is_replicated() { &Self::PROFILE_REPLICATED } else { &Self::PROFILE }
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        Self::PROFILE.refuse(request)?;
        // Also for the time that it takes to find the server.
        let (slot, began) = (self.slot(&request.name), self.store.now());
        let attempt = at!(self, "acquire", slot, server => server.attempt(request, began));
        if let Ok(Attempt::Granted(_)) = attempt {
            self.store.entries.take(&request.owner);
        }
        attempt.map_err(|e| e.with_name(&request.name))
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        match &self.cluster {
            _ if renewals.is_empty() => Vec::new(),
            None => self.store.renew_all(renewals).await,
            Some(cluster) => self.renew_by_slot(cluster, renewals).await,
        }
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        let name = &request.claim.name;
        if self.store.entries.take(&request.claim.owner) {
            // An entry that stays expires.
            let _ = Queues(self.clone()).leave(&request.claim).await;
        }
        let released = at!(self, "release", self.slot(name), server => server.release(request));
        released.map_err(|e| e.with_name(name))
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        const OP: &str = "inspect";
        let (namespace, mut seen) = self.look(OP, &[name]).await?;
        let seen = seen.pop().ok_or_else(|| strange(OP, Does::Read))??;
        Ok(seen.inspection(name.clone(), namespace))
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        Self::PROFILE.refuse(request)?;
        Ok(Box::new(RedisWaiter::new(self, request).await.map_err(|e| e.with_name(&request.name))?))
    }

    fn facets(&self) -> Facets<'_> {
        let mut facets = Facets::default();
        facets.admin = Some(self);
        facets.fenced = Some(self);
        facets.examine = Some(self);
        facets.movable = Some(self);
        // What a quorum asks of a node is one step of one server.
        if self.cluster.is_none() {
            facets.member = Some(self);
        }
        facets
    }

    async fn close(&self) {
        self.store.entries.flush(&self.store.context).await;
        self.store.close();
        if let Some(cluster) = &self.cluster {
            cluster.close();
        }
    }
}
