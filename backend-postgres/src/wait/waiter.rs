//! Waiting for a name.
//!
//! **With a listener** the waiter has an entry in the queue of the name's row, and a release notifies the first entry.
//! On tables without that column it only marks the row, and a release wakes all waiters.
//!
//! **Without one**, when the server is nearly full or behind a pooler: the waiter polls with backoff outside the queue, and
//! keeps no connection in between ([`crate::wait::room`]). It gets a listener when there is room again.

use std::sync::Arc;
use std::time::Duration;

use leasehold_backend_common::reconnect::jittered;
use leasehold_core::{
    AcquireRequest, BackendError, BootTime, Claim, Contention, PollWaiter, QueueEntry, WaitQueue, Waiter,
    async_trait,
};

use crate::Pooler;
use crate::conn::login::Purpose;
use crate::core::Store;
use crate::error::{Does, is_full};
use crate::lease::record::get;
use crate::lease::released::Hint;
use crate::statements::{PgQuery, Statement};
use crate::wait::hub::Subscription;
use crate::wait::listener;

const OP: &str = "waiter";
/// A row runs out within the microsecond after its end.
const EXPIRY_STEP: Duration = Duration::from_millis(1);
/// The first and the longest pause between two attempts that each cost a login.
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(4);
/// Behind a pooler, a wait polls on its connection for so long before it gives that up.
const POOLED_FOR: Duration = Duration::from_secs(1);

/// The queues of a backend.
pub(crate) struct Queues(pub(crate) Arc<Store>);

fn query(statement: &Statement, claim: &Claim) -> PgQuery {
    statement.query().bind(claim.name.as_str().to_owned()).bind(claim.owner.as_bytes().to_vec())
}

#[async_trait]
impl WaitQueue for Queues {
    async fn join(&self, claim: &Claim, ttl: Duration) -> Result<Duration, BackendError> {
        let store = &self.0;
        let query = || query(&store.statements.join, claim).bind(ttl.as_millis() as i64);
        let rows = store.run(OP, Does::Write, Purpose::Calls, store.give_up(), query).await?;
        let blocked_ms: i64 = rows.first().map_or(Ok(0), |row| get(OP, row, "blocked_ms"))?;
        Ok(Duration::from_millis(u64::try_from(blocked_ms).unwrap_or(0)))
    }

    async fn leave(&self, claim: &Claim) -> Result<(), BackendError> {
        let store = &self.0;
        if !store.statements.has_queue() {
            return Ok(());
        }
        // Mostly this runs on the I/O thread, which has the listener or the connection for renewals already.
        let purpose = if store.is_lean() { Purpose::Calls } else { Purpose::Renewals };
        let query = || query(&store.statements.leave, claim).bind(store.channel.clone());
        store.run(OP, Does::Write, purpose, store.give_up(), query).await.map(drop)
    }
}

#[derive(Debug)]
pub(crate) struct PostgresWaiter {
    store: Arc<Store>,
    request: AcquireRequest,
    /// None while it polls.
    queued: Option<(QueueEntry, Subscription)>,
    poll: PollWaiter,
    began: BootTime,
    backoff: Duration,
    was_notified: bool,
}

impl PostgresWaiter {
    pub(crate) async fn new(store: &Arc<Store>, request: &AcquireRequest) -> Result<Self, BackendError> {
        Ok(PostgresWaiter {
            queued: enqueue(store, request).await?,
            store: Arc::clone(store),
            request: request.clone(),
            poll: PollWaiter::new(store.context.clone()),
            began: store.now(),
            backoff: BACKOFF_MIN,
            was_notified: false,
        })
    }

    async fn back_off(&mut self, seen: &Contention) {
        let store = &self.store;
        if store.config.pooler != Pooler::None && store.now() < self.began + POOLED_FOR {
            return self.poll.wait(seen).await;
        }
        store.shed();
        let pause = jittered(self.backoff);
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        let pause = seen.remaining.map_or(pause, |left| pause.min(left.saturating_add(EXPIRY_STEP)));
        store.context.sleep_until(store.now() + pause).await;
    }
}

/// Subscribes and joins the queue. None if the server has no room for a listener.
async fn enqueue(
    store: &Arc<Store>,
    request: &AcquireRequest,
) -> Result<Option<(QueueEntry, Subscription)>, BackendError> {
    let joining = async {
        if !store.has_room().await? {
            return Ok(None);
        }
        store.shed();
        let subscription =
            listener::join(store, request.name.as_str(), &request.owner, store.give_up()).await?;
        let entry = store.entries.join(Arc::new(Queues(Arc::clone(store))), request, &store.context).await;
        Ok(Some((entry, subscription)))
    };
    match joining.await {
        Err(error) if is_full(&error) => Ok(None),
        joined => joined,
    }
}

#[async_trait]
impl Waiter for PostgresWaiter {
    async fn wait(&mut self, seen: &Contention) {
        self.was_notified = false;
        if self.queued.is_none() {
            self.queued = enqueue(&self.store, &self.request).await.unwrap_or_default();
            if self.queued.is_some() {
                // A release since the last attempt was not heard.
                return;
            }
        } else if self.store.hub.is_crowded() {
            self.leave().await;
            self.queued = None;
        }
        let Some((entry, subscription)) = &mut self.queued else { return self.back_off(seen).await };
        // An attempt may have opened a connection of its own.
        self.store.shed();
        self.was_notified = entry.wait(seen, subscription.wakeup.woken()).await;
        if self.was_notified && self.store.statements.has_queue() {
            self.store.released.add(&self.request.name, Hint::Notified);
        }
    }

    fn is_blocked(&self) -> bool {
        self.queued.as_ref().is_some_and(|(entry, _)| entry.is_blocked())
    }

    fn is_first(&self) -> bool {
        self.queued.as_ref().is_some_and(|(entry, _)| entry.is_first())
    }

    fn lag(&self) -> Option<Duration> {
        self.was_notified.then_some(Duration::ZERO)
    }

    async fn leave(&mut self) {
        if let Some((entry, _)) = &mut self.queued {
            entry.leave().await;
        }
    }
}
