//! A waiter's statements on the queue in the name's row.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leasehold_backend_common::listen::OP;
use leasehold_core::{BackendError, BootTime, Claim, Mode as Hold, WaitQueue, async_trait};
use parking_lot::Mutex;
use sqlx::Row as _;
use sqlx::postgres::PgRow;
use tokio::sync::oneshot;

use crate::Mode;
use crate::conn::login::Purpose;
use crate::core::Store;
use crate::error::Does;
use crate::lease::record::get;
use crate::statements::{PgQuery, Statement};
use crate::wait::heartbeats::Heartbeat;
use crate::wait::notes::NoteSender;

/// From this many entries on, waiters use [heartbeats](crate::wait::heartbeats).
const LONG: i32 = 5;
/// With heartbeats, an entry may have only a quarter of its TTL left at its next refresh. Shorter ones need all their margin.
const TTL_MIN: Duration = Duration::from_secs(3);

/// One waiter's access to its queue.
pub(crate) struct Queue {
    store: Arc<Store>,
    /// Heartbeats begin a quarter of the entry's TTL after this: the start of the wait, or the end of a backoff.
    heartbeats_paused_until: Mutex<BootTime>,
    is_long: AtomicBool,
    note: NoteSender,
}

pub(super) fn query(statement: &Statement, claim: &Claim) -> PgQuery {
    statement.query().bind(claim.name.as_str().to_owned()).bind(claim.owner.as_bytes().to_vec())
}

/// What an entry has between its expiry and its ticket.
pub(super) fn mode_note(mode: Hold) -> String {
    match mode {
        Hold::Shared => "r".to_owned(),
        Hold::Permits(permits) => format!("p{}", permits.count),
        _ => String::new(),
    }
}

impl Store {
    /// Stops heartbeats after an error that a retry cannot fix, such as a missing permission.
    pub(super) fn heartbeat_failed(&self, error: &BackendError) {
        self.lacks_heartbeats.fetch_or(!error.is_outage(), Ordering::Relaxed);
    }
}

impl Queue {
    pub(crate) fn new(store: &Arc<Store>) -> Self {
        Queue {
            store: Arc::clone(store),
            heartbeats_paused_until: Mutex::new(store.now()),
            is_long: AtomicBool::new(false),
            note: NoteSender::default(),
        }
    }

    /// Refreshes the entry by a heartbeat. None if the waiter has to write its entry instead.
    async fn beat(&self, claim: &Claim, ttl: Duration) -> Option<PgRow> {
        let store = &self.store;
        // In a queue that moves fast, the name is often free, and a heartbeat would only precede a write.
        if ttl < TTL_MIN
            || store.now() < *self.heartbeats_paused_until.lock() + ttl / 4
            || !self.is_long.load(Ordering::Relaxed)
            || store.lacks_heartbeats.load(Ordering::Relaxed)
        {
            return None;
        }
        let (answer, answered) = oneshot::channel();
        store.listener_calls.beat(Heartbeat { claim: claim.clone(), ttl, answer });
        // A busy or silent listener must leave time to write the entry.
        let Some(answer) = store.context.timeout(ttl / 10, answered).await else {
            // Waiting for it at every refresh would delay this waiter's turn.
            *self.heartbeats_paused_until.lock() = store.now() + ttl * 5;
            return None;
        };
        let row = answer.ok()?;
        // Just under the two thirds that the previous heartbeat has left, if it was copied.
        let low_ms = ttl.as_millis() as i64 * 3 / 5;
        let left_ms = row.try_get::<i64, _>("left_ms").ok();
        // After a stall, entries have expired in the row, and `join.sql` would drop them in spite of their heartbeats.
        if left_ms.is_none_or(|left_ms| left_ms < low_ms) {
            let extend = || query(&store.statements.extend, claim).bind(low_ms);
            if let Err(error) = store.call(OP, Does::Write, extend).await {
                store.heartbeat_failed(&error);
                return None;
            }
        }
        left_ms.map(|_| row)
    }

    /// Sends the note after a join, unless it is the waiter's turn. Returns `blocked_for`, shortened so that the next refresh
    /// is on time.
    pub(super) async fn send_note(
        &self,
        claim: &Claim,
        ttl: Duration,
        joined: &PgRow,
        blocked_for: Duration,
        note: &str,
    ) -> Duration {
        if blocked_for.is_zero() {
            return blocked_for;
        }
        match self.note.send(&self.store, Purpose::Calls, claim, joined, note).await {
            Duration::ZERO => blocked_for,
            took => blocked_for.min(ttl / 3).saturating_sub(took).max(Duration::from_millis(1)),
        }
    }

    /// Writes the entry. None if the name has no row, or the owner holds it.
    async fn write(&self, claim: &Claim, ttl: Duration) -> Result<Option<PgRow>, BackendError> {
        let (store, statements) = (&self.store, &self.store.statements);
        let join = if claim.mode == Hold::Shared { &statements.join_reader } else { &statements.join };
        let join = || query(join, claim).bind(ttl.as_millis() as i64).bind(mode_note(claim.mode));
        let row = store.call(OP, Does::Write, join).await?.pop();
        if row.is_some() || !matches!(claim.mode, Hold::Permits(_)) {
            return Ok(row);
        }
        // Nobody needs to hold a semaphore's queue, so its first waiter creates the row.
        let call = store.new_call(OP).continued();
        store.create_rows(call, std::slice::from_ref(&claim.name)).await?;
        Ok(store.run(call, Does::Write, Purpose::Calls, join).await?.pop())
    }
}

#[async_trait]
impl WaitQueue for Queue {
    async fn join(&self, claim: &Claim, ttl: Duration) -> Result<Duration, BackendError> {
        self.join_with_note(claim, ttl, "").await
    }

    async fn join_with_note(
        &self,
        claim: &Claim,
        ttl: Duration,
        note: &str,
    ) -> Result<Duration, BackendError> {
        let store = &self.store;
        let row = match self.beat(claim, ttl).await {
            Some(row) => Some(row),
            None => self.write(claim, ttl).await?,
        };
        let Some(row) = row else { return Ok(Duration::ZERO) };
        // In advisory mode, operators expect only leases in `pg_locks`.
        let is_long = store.config.mode == Mode::Rows
            && row.try_get("waiting").is_ok_and(|waiting: i32| waiting >= LONG);
        self.is_long.store(is_long, Ordering::Relaxed);
        let blocked_for = if let Hold::Permits(permits) = claim.mode {
            store.permits_blocked_for(store.new_call(OP).continued(), claim, permits).await?
        } else {
            Duration::from_millis(u64::try_from(get::<i64>(OP, &row, "blocked_ms")?).unwrap_or(0))
        };
        Ok(self.send_note(claim, ttl, &row, blocked_for, note).await)
    }

    async fn leave(&self, claim: &Claim) -> Result<(), BackendError> {
        let store = &self.store;
        // Mostly this runs on the I/O thread, which has the listener or the connection for renewals already.
        let purpose = if store.is_lean() { store.idle_purpose() } else { Purpose::Renewals };
        let query = || query(&store.statements.leave, claim).bind(store.channel.clone());
        store.run(store.new_call(OP), Does::Write, purpose, query).await.map(drop)
    }
}
