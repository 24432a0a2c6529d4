//! Reads and watches of several names.
//!
//! A commit does not say what it changed, so a watcher checks with one statement whether the grants that it saw still stand.

use std::sync::Arc;

use futures_util::FutureExt as _;
use leasehold_core::backend::Backoff;
use leasehold_core::{
    BackendError, BootTime, Contention, Inspection, LeaseName, Observe, PollWaiter, Watcher, async_trait,
};
use serde_json::{Value, json};

use crate::backend::SqliteBackend;
use crate::core::{File, Store};
use crate::lease::record::{Look, Queue, Standing};
use crate::wait::queue::PATIENCE;
use crate::wait::signals::{LOOK_EVERY_MAX, LOOK_EVERY_MIN, Signals};

const OP: &str = "inspect";
const ANY_ENDED: &str = include_str!("../sql/any_ended.sql");
/// Below the row buffer of a connection.
const NAMES_PER_STATEMENT: usize = 2_000;

#[async_trait]
impl Observe for SqliteBackend {
    async fn inspect_many(&self, names: &[LeaseName]) -> Result<Vec<Inspection>, BackendError> {
        let (store, file) = (&self.store, self.store.file(OP).await?);
        let looks = store.looks(&file, names).await?;
        Ok(names
            .iter()
            .zip(&looks)
            .map(|(name, look)| look.inspection(name, &store.clock_id, store.now()))
            .collect())
    }

    async fn watch(&self, names: &[LeaseName]) -> Result<Box<dyn Watcher>, BackendError> {
        Ok(Box::new(SqliteWatcher::new(&self.store, self.store.file("watch").await?, names)))
    }
}

impl Store {
    async fn looks(self: &Arc<Self>, file: &File, names: &[LeaseName]) -> Result<Vec<Look>, BackendError> {
        let mut looks = Vec::with_capacity(names.len());
        for names in names.chunks(NAMES_PER_STATEMENT) {
            let wanted = Value::from_iter(names.iter().map(LeaseName::as_str));
            let rows = self.look_many(file, OP, wanted).await?;
            for (name, row) in names.iter().zip(&rows) {
                let look = Look::read(OP, row).map_err(|e| e.with_name(name))?;
                looks.push(Look { queue: Queue::read(row, self.unix_ms()), ..look });
            }
        }
        // Without a sighting, a grant from before a reboot would never expire. If this fails, the next inspection repeats it.
        let _ = self.sight(OP, file, &looks, self.now(), self.give_up(Some(PATIENCE))).await;
        Ok(looks)
    }
}

struct SqliteWatcher {
    store: Arc<Store>,
    file: Arc<File>,
    names: Vec<LeaseName>,
    signals: Signals,
    /// The grants of the last inspection, as the argument of [`ANY_ENDED`]. None if all names were free.
    taken: Option<Arc<str>>,
    next_look: BootTime,
    spacing: Backoff,
}

impl SqliteWatcher {
    fn new(store: &Arc<Store>, file: Arc<File>, names: &[LeaseName]) -> Self {
        let wakeup = file.wakeups.watch(names.iter().map(LeaseName::as_str));
        SqliteWatcher {
            signals: Signals::new(store, wakeup, file.commits.subscribe()),
            store: Arc::clone(store),
            file,
            names: names.to_vec(),
            taken: None,
            next_look: store.now(),
            spacing: Backoff::new(LOOK_EVERY_MIN, LOOK_EVERY_MAX),
        }
    }

    /// Also true if the file is gone or the read fails: the next inspection deals with that.
    async fn has_ended(&mut self, taken: Arc<str>) -> bool {
        let now = self.store.now();
        let was_quiet = now.since(self.next_look) > LOOK_EVERY_MAX;
        if was_quiet {
            self.spacing.reset();
        } else {
            self.spacing.next_pause();
        }
        self.next_look = now + self.spacing.pause();
        if !self.store.is_there("wait", &self.file) {
            return true;
        }
        let query = move |_| sqlx::query(ANY_ENDED).bind(Arc::clone(&taken));
        !self.store.query("wait", &self.file.reader, query).await.is_ok_and(|ended| ended.is_empty())
    }
}

#[async_trait]
impl Watcher for SqliteWatcher {
    async fn inspect(&mut self) -> Result<Vec<Inspection>, BackendError> {
        let (store, file) = (Arc::clone(&self.store), self.store.file(OP).await?);
        if !Arc::ptr_eq(&file, &self.file) {
            *self = SqliteWatcher::new(&store, Arc::clone(&file), &self.names);
        }
        // The read shows the releases so far.
        self.signals.wakeup.woken().now_or_never();
        let looks = store.looks(&file, &self.names).await?;
        let now = store.now();
        let taken: Vec<Value> = looks
            .iter()
            .flat_map(|look| &look.row)
            .filter(|row| row.standing(&store.clock_id, now) != Standing::Free)
            .map(|row| json!([row.name.as_str(), row.token.as_i64(), row.owner.map(|owner| owner.to_hex())]))
            .collect();
        self.taken = (!taken.is_empty()).then(|| Value::from(taken).to_string().into());
        Ok(self
            .names
            .iter()
            .zip(&looks)
            .map(|(name, look)| look.inspection(name, &store.clock_id, store.now()))
            .collect())
    }

    async fn changed(&mut self) {
        let Some(taken) = self.taken.clone() else { return self.signals.wakeup.woken().await };
        let no_expiry = Contention::new(None, None);
        loop {
            let end = self.store.now() + PollWaiter::PAUSE_MAX;
            if !self.signals.is_look_due(&no_expiry, self.next_look, end).await
                || self.has_ended(Arc::clone(&taken)).await
            {
                return;
            }
        }
    }
}

// Without the grants, which contain owner IDs.
leasehold_backend_common::debug_one_field!(SqliteWatcher, names = names.len());
