//! Reading and watching several names.
//!
//! A release notifies only if its row is marked, so a watcher marks the grants that it reads (`sql/arm.sql`). It polls while
//! it has no listener, or a grant is unmarked. Polls signal only if they find a change.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use leasehold_backend_common::listen::Subscription;
use leasehold_core::{
    BackendError, BootTime, Contention, Inspection, LeaseName, Observe, OwnerId, PollWaiter, Token, Wakeup,
    Watcher, async_trait,
};

use crate::backend::PostgresBackend;
use crate::core::Store;
use crate::error::Does;
use crate::lease::record::{Look, RowRecord, get};
use crate::wait::polls::Polls;

const OP: &str = "watch";
/// No lease has this name. The subscription only keeps the listener open; the watched names have their own [`Wakeup`].
const NO_NAME: &str = "";

#[async_trait]
impl Observe for PostgresBackend {
    async fn inspect_many(&self, names: &[LeaseName]) -> Result<Vec<Inspection>, BackendError> {
        Ok(inspections(names, &self.store.look_all("inspect", names).await?))
    }

    async fn watch(&self, names: &[LeaseName]) -> Result<Box<dyn Watcher>, BackendError> {
        let store = Arc::clone(&self.store);
        store.conn.refuse_closed(OP)?;
        Ok(Box::new(Watching {
            subscription: store.subscribe(NO_NAME, &OwnerId::random()).await?,
            wakeup: store.hub.wakeups.watch(names.iter().map(LeaseName::as_str)),
            names: names.to_vec(),
            seen: Vec::new(),
            is_armed: false,
            poll_at: None,
            polls: Polls::new(&store),
            poll_took: Duration::ZERO,
            retries: PollWaiter::new(store.context.clone()),
            store,
        }))
    }
}

fn inspections(names: &[LeaseName], looks: &[Look]) -> Vec<Inspection> {
    names.iter().zip(looks).map(|(name, look)| look.inspection(name.clone())).collect()
}

/// What identifies the grant of a name that is taken.
type Taken = (Option<OwnerId>, Token);

fn taken(look: &Look) -> Option<Taken> {
    look.row.as_ref().filter(|row| row.live).map(|row| (row.owner, row.token))
}

struct Watching {
    store: Arc<Store>,
    names: Vec<LeaseName>,
    subscription: Option<Subscription>,
    wakeup: Wakeup,
    /// What the last `inspect` returned, in the order of `names`.
    seen: Vec<Option<Taken>>,
    /// Whether the release of each of those grants will be notified.
    is_armed: bool,
    /// Kept here, so that a cancelled wait does not postpone the poll.
    poll_at: Option<BootTime>,
    /// The backoff without a listener.
    polls: Polls,
    poll_took: Duration,
    /// The backoff with one, while a grant is unmarked.
    retries: PollWaiter,
}

impl Watching {
    /// Reads the names, and marks their grants if there is a listener.
    async fn read(&mut self) -> Result<Vec<Look>, BackendError> {
        self.is_armed = false;
        let looks = self.store.look_all(OP, &self.names).await?;
        // After a failure to mark them, for example on a full disk, polling still works.
        self.is_armed = self.subscription.is_some() && arm(&self.store, &looks).await.unwrap_or(false);
        Ok(looks)
    }

    /// Whether a grant has ended since the last `inspect`. An error counts, so that the caller's next `inspect` reports it.
    async fn poll(&mut self) -> bool {
        if self.subscription.is_none() {
            self.subscription = self.store.subscribe(NO_NAME, &OwnerId::random()).await.unwrap_or(None);
        }
        let Ok(looks) = self.read().await.inspect_err(|e| self.store.conn.pace.failed(e)) else {
            return true;
        };
        let has_ended =
            self.seen.iter().zip(&looks).any(|(seen, look)| seen.is_some() && *seen != taken(look));
        self.is_armed &= !has_ended;
        has_ended
    }

    fn next_poll(&mut self) -> BootTime {
        let unknown = Contention::default();
        let pause = match self.subscription {
            Some(_) => self.retries.next_pause(&unknown),
            None => self.polls.next_pause(&self.store, &unknown, self.poll_took),
        };
        self.store.now() + pause
    }
}

/// Marks the grants that are not marked yet, and returns whether all are now.
async fn arm(store: &Arc<Store>, looks: &[Look]) -> Result<bool, BackendError> {
    let unmarked = looks.iter().filter(|look| !look.is_waited);
    let rows: Vec<&RowRecord> =
        unmarked.filter_map(|look| look.row.as_ref()).filter(|row| row.live).collect();
    if rows.is_empty() {
        return Ok(true);
    }
    let query = || {
        let names: Vec<String> = rows.iter().map(|row| row.name.as_str().to_owned()).collect();
        let owners: Vec<Option<Vec<u8>>> =
            rows.iter().map(|row| row.owner.map(|owner| owner.as_bytes().to_vec())).collect();
        let tokens: Vec<i64> = rows.iter().map(|row| row.token.as_i64()).collect();
        store.statements.arm.query().bind(names).bind(owners).bind(tokens)
    };
    let answer = store.call(OP, Does::Write, query).await?;
    let armed: i64 = answer.first().map_or(Ok(0), |row| get(OP, row, "armed"))?;
    Ok(usize::try_from(armed) == Ok(rows.len()))
}

#[async_trait]
impl Watcher for Watching {
    async fn inspect(&mut self) -> Result<Vec<Inspection>, BackendError> {
        // The read sees every release that was notified so far.
        self.wakeup.woken().now_or_never();
        let looks = self.read().await?;
        self.seen = looks.iter().map(taken).collect();
        (self.poll_at, self.retries) = (None, PollWaiter::new(self.store.context.clone()));
        Ok(inspections(&self.names, &looks))
    }

    async fn changed(&mut self) {
        loop {
            if self.store.hub.is_crowded() && self.subscription.take().is_some() {
                self.is_armed = false;
            }
            if self.is_armed {
                // The last read may have opened a connection.
                self.store.shed();
                return self.wakeup.woken().await;
            }
            let at = self.poll_at.unwrap_or_else(|| self.next_poll());
            self.poll_at = Some(at);
            let is_woken = self.store.context.timeout_at(at, self.wakeup.woken()).await.is_some();
            // Sleeps end at once when the watchdog has stopped.
            if is_woken || self.store.now() < at {
                return;
            }
            let began = self.store.now();
            let has_ended = self.poll().await;
            (self.poll_at, self.poll_took) =
                (None, self.store.conn.pace.poll_took(began).unwrap_or_default());
            if has_ended {
                return;
            }
        }
    }
}

impl std::fmt::Debug for Watching {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watching").field("names", &self.names).finish_non_exhaustive()
    }
}
