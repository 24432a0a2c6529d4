//! The queue of each name: rows of `leasehold_waiters`.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use leasehold_core::{BackendError, Claim, LeaseName, Mode, WaitQueue, async_trait, queue_ticket};

use crate::conn::line::Query;
use crate::core::{File, Store, Want};
use crate::lease::record::Queue;

const OP: &str = "waiter";
const JOIN: &str =
    "INSERT INTO leasehold_waiters (name, owner, expires_ms, is_shared, waiter_note) VALUES (?1, ?2, ?3, ?4, ?5)
     ON CONFLICT (name, owner)
     DO UPDATE SET expires_ms = excluded.expires_ms, waiter_note = coalesce(excluded.waiter_note, waiter_note)";
pub(crate) const LEAVE: &str = "DELETE FROM leasehold_waiters WHERE name = ?1 AND owner = ?2";
/// How long a change of the queue waits for other writers. A waiter can do without it.
pub(crate) const PATIENCE: Duration = Duration::from_millis(500);

impl File {
    /// Wakes the watchers in this process, and the waiters whose turn it is: all, if `queue` is empty. Other processes see the
    /// commit.
    pub(crate) fn wake_turn(&self, name: &LeaseName, queue: &Queue) {
        queue.turn().for_each(|owner| self.wakeups.wake_ticket(name.as_str(), &queue_ticket(owner)));
        if queue.waiting() == 0 {
            self.wakeups.wake(name);
        }
    }
}

impl Store {
    /// The clock of the queue.
    pub(crate) fn unix_ms(&self) -> i64 {
        i64::try_from(self.context.clock().unix_micros() / 1_000).unwrap_or(i64::MAX)
    }

    /// [`File::wake_turn`] for the head of the queue. The first reader to be granted wakes the rest of a longer run.
    pub(crate) async fn wake_first(self: &Arc<Self>, file: &File, name: &LeaseName) {
        if file.wakeups.waiting(name) > 0 {
            file.wake_turn(name, &self.look(file, OP, name).await.unwrap_or_default().queue);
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

    /// Runs a statement with the claim's name and owner, and whatever `bind` adds.
    async fn change(
        &self,
        sql: &'static str,
        claim: &Claim,
        bind: impl Fn(Query) -> Query + Send + 'static,
    ) -> Result<Arc<File>, BackendError> {
        let (store, file) = (&self.store, self.store.file(OP).await?);
        let (name, owner) = (Arc::<str>::from(&claim.name), claim.owner.to_hex());
        let query = move |_| bind(sqlx::query(sql).bind(Arc::clone(&name)).bind(owner.clone()));
        store.persist(OP, &file.queuer, store.give_up(Some(PATIENCE)), Want::Changes, query).await?;
        Ok(file)
    }

    async fn enqueue(
        &self,
        claim: &Claim,
        ttl: Duration,
        note: Option<&str>,
    ) -> Result<Duration, BackendError> {
        let store = &self.store;
        let expires_ms = store.unix_ms().saturating_add(ttl.as_millis() as i64);
        let (is_shared, note) = (claim.mode == Mode::Shared, note.map(Arc::<str>::from));
        let entry = move |query: Query| query.bind(expires_ms).bind(is_shared).bind(note.clone());
        let file = self.change(JOIN, claim, entry).await?;
        let look = match self.earlier.get() {
            Some(_) => store.look_for(&file, OP, claim).await?,
            None => store.look_with(&file, OP, &claim.name, None).await?,
        };
        self.earlier.get_or_init(|| look.queue.before(&claim.owner).collect());
        let seen = look.refusal(claim, &store.clock_id, store.now());
        Ok(seen.and_then(|seen| seen.remaining).unwrap_or_default())
    }
}

#[async_trait]
impl WaitQueue for Queues {
    async fn join(&self, claim: &Claim, ttl: Duration) -> Result<Duration, BackendError> {
        self.enqueue(claim, ttl, None).await
    }

    async fn join_with_note(
        &self,
        claim: &Claim,
        ttl: Duration,
        note: &str,
    ) -> Result<Duration, BackendError> {
        self.enqueue(claim, ttl, Some(note)).await
    }

    /// The next waiter sees the commit.
    async fn leave(&self, claim: &Claim) -> Result<(), BackendError> {
        self.change(LEAVE, claim, |query| query).await.map(drop)
    }
}
