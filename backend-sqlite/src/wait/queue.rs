//! The queue of each name: rows of `leasehold_waiters`.
//!
//! A file of an earlier release lacks that table where `schema=refuse` forbids creating it. Statements then read an empty
//! one, and waiters are granted in any order.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use leasehold_core::{BackendError, Claim, WaitQueue, async_trait};

use crate::core::{File, Store, Want};
use crate::lease::record::Queue;

const OP: &str = "waiter";
const JOIN: &str = "INSERT INTO leasehold_waiters (name, owner, expires_ms) VALUES (?1, ?2, ?3)
                    ON CONFLICT (name, owner) DO UPDATE SET expires_ms = excluded.expires_ms";
const LEAVE: &str = "DELETE FROM leasehold_waiters WHERE name = ?1 AND owner = ?2";
const EMPTY: &str = "(SELECT 0 AS id, '' AS name, '' AS owner, 0 AS expires_ms WHERE false)";
/// How long a change of the queue waits for other writers. A waiter can do without it.
pub(crate) const PATIENCE: Duration = Duration::from_millis(500);

/// A statement that reads the queue, for files with and without one.
pub(crate) struct Sql {
    with_queue: String,
    without: String,
}

impl Sql {
    pub(crate) fn new(text: impl Into<String>) -> Self {
        let with_queue = text.into();
        Sql { without: with_queue.replace("leasehold_waiters", EMPTY), with_queue }
    }

    pub(crate) fn of(&'static self, file: &File) -> &'static str {
        if file.has_queue { &self.with_queue } else { &self.without }
    }
}

impl Store {
    /// The clock of the queue.
    pub(crate) fn unix_ms(&self) -> i64 {
        i64::try_from(self.context.clock().unix_micros() / 1_000).unwrap_or(i64::MAX)
    }

    /// Wakes the watchers, and the first waiter, in this process. Other processes see the commit.
    pub(crate) async fn wake_first(self: &Arc<Self>, file: &File, name: &leasehold_core::LeaseName) {
        if file.wakeups.waiting(name) > 0 {
            let look = self.look(file, OP, name).await.ok();
            let first = look.as_ref().and_then(|look| look.queue.first()).map(leasehold_core::queue_ticket);
            file.wakeups.wake_ticket(name.as_str(), &first.unwrap_or_default());
        } else {
            file.wakeups.wake(name);
        }
    }
}

/// The queues of a backend, as one waiter uses them.
pub(crate) struct Queues {
    store: Arc<Store>,
    /// Set by the first join, the only one that reads the whole queue.
    earlier: OnceLock<Vec<i64>>,
}

impl Queues {
    pub(crate) fn new(store: &Arc<Store>) -> Self {
        Queues { store: Arc::clone(store), earlier: OnceLock::new() }
    }

    /// The ids of the entries that were ahead when the waiter joined.
    pub(crate) fn earlier(&self) -> &[i64] {
        self.earlier.get().map_or(&[], Vec::as_slice)
    }

    /// Runs a statement with the claim's name and owner, and the entry's expiry if it has one.
    async fn change(
        &self,
        sql: &'static str,
        claim: &Claim,
        ttl: Option<Duration>,
    ) -> Result<Arc<File>, BackendError> {
        let (store, file) = (&self.store, self.store.file(OP).await?);
        if file.has_queue {
            let (name, owner) = (Arc::<str>::from(&claim.name), claim.owner.to_hex());
            let expires_ms = ttl.map(|ttl| store.unix_ms().saturating_add(ttl.as_millis() as i64));
            let query = move |_| {
                let query = sqlx::query(sql).bind(Arc::clone(&name)).bind(owner.clone());
                expires_ms.into_iter().fold(query, |query, ms| query.bind(ms))
            };
            store.persist(OP, &file.queuer, store.give_up(Some(PATIENCE)), Want::Changes, query).await?;
        }
        Ok(file)
    }
}

#[async_trait]
impl WaitQueue for Queues {
    async fn join(&self, claim: &Claim, ttl: Duration) -> Result<Duration, BackendError> {
        let (store, file) = (&self.store, self.change(JOIN, claim, Some(ttl)).await?);
        let look = store.look_with(&file, OP, &claim.name, self.earlier.get().map(|_| Queue::HEAD)).await?;
        self.earlier.get_or_init(|| look.queue.before(&claim.owner).collect());
        let seen =
            look.contention(&store.clock_id, store.now()).or_else(|| look.queue.contention(&claim.owner));
        Ok(seen.and_then(|seen| seen.remaining).unwrap_or_default())
    }

    /// The next waiter sees the commit.
    async fn leave(&self, claim: &Claim) -> Result<(), BackendError> {
        self.change(LEAVE, claim, None).await.map(drop)
    }
}
