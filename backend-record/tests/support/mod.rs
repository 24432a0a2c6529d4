//! A record store in memory, with the weaknesses of real ones.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use leasehold_conformance::Gate;
use leasehold_core::{BackendContext, BackendError, ErrorKind};
use leasehold_record::{
    Body, Change, Changes, KeyChanges, Options, Reading, RecordBackend, RecordStore, StoreError, Written,
    async_trait,
};
use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

type Hook = Box<dyn FnMut(&mut Contents) + Send>;

#[derive(Default)]
pub(crate) struct Contents {
    pub(crate) records: BTreeMap<String, (String, Vec<u8>)>,
    /// If set, these answer the unproven reads.
    pub(crate) former_primary: Option<BTreeMap<String, (String, Vec<u8>)>>,
    /// Keys whose next write is applied, and then fails.
    pub(crate) lose_reply: HashSet<String>,
    /// Runs once, when a write of a lease has been decided and is about to arrive.
    pub(crate) before_lease_write: Option<fn(&mut Contents)>,
    /// The store's time at boot. It does not follow the steps of a client's wall clock.
    pub(crate) boot_us: Option<u64>,
    /// Runs in every request, after it has taken the store's time.
    pub(crate) during_request: Option<Hook>,
    pub(crate) requests: usize,
    /// What a row log would hold: each record before and after its change.
    pub(crate) logged_bytes: usize,
    /// Connections that were opened in another generation never answer a read.
    pub(crate) generation: u32,
    /// Nor do reads of this key.
    pub(crate) silent_key: Option<&'static str>,
    pub(crate) unanswered: usize,
    /// Reads fail until `prepare`.
    pub(crate) lacks_table: bool,
    pub(crate) watchers: Vec<UnboundedSender<String>>,
}

impl Contents {
    /// Replaces or deletes the record if it has the version `expected`.
    fn swap(&mut self, key: &str, expected: Option<&str>, new: Option<(String, Vec<u8>)>) -> bool {
        if let Some(hook) = self.before_lease_write.take_if(|_| key.starts_with("lease/")) {
            hook(self);
        }
        if self.records.get(key).map(|(version, _)| version.as_str()) != expected {
            return false;
        }
        self.logged_bytes +=
            self.records.get(key).into_iter().chain(&new).map(|it| it.1.len()).sum::<usize>();
        match new {
            Some(new) => self.records.insert(key.to_owned(), new),
            None => self.records.remove(key),
        };
        self.watchers.retain(|watcher| watcher.send(key.to_owned()).is_ok());
        true
    }
}

/// Clones share the records.
#[derive(Clone)]
pub(crate) struct Memory {
    pub(crate) options: Options,
    pub(crate) contents: Arc<Mutex<Contents>>,
}

impl Memory {
    /// Like a database with notifications.
    pub(crate) fn exact() -> Self {
        let mut options = Options::new("record-exact");
        (options.can_list, options.can_watch) = (true, true);
        (options.clock_resolution, options.keys_per_read) = (Duration::from_micros(1), 16);
        options.keys_per_write = 16;
        // The suite's gate then stalls a client in the middle of a call, and the client continues.
        options.op_timeout = Duration::from_secs(3600);
        Memory { options, contents: Arc::default() }
    }

    /// Like an object store: whole seconds from servers that differ by one. Writes arrive even after their timeout.
    pub(crate) fn coarse() -> Self {
        let mut options = Options::new("record-coarse");
        options.can_list = true;
        (options.clock_resolution, options.clock_skew) = (Duration::from_secs(1), Duration::from_secs(1));
        Memory { options, contents: Arc::default() }
    }

    pub(crate) fn connection(&self, context: BackendContext, gate: Option<Gate>) -> Connection {
        Connection { store: self.clone(), context, gate, generation: 0 }
    }

    pub(crate) async fn connect(
        &self,
        context: BackendContext,
        gate: Option<Gate>,
    ) -> Result<RecordBackend, BackendError> {
        let connection = self.connection(context.clone(), gate);
        RecordBackend::connect(self.options.clone(), context, move || {
            let generation = connection.store.contents.lock().generation;
            std::future::ready(Ok(Connection { generation, ..connection.clone() }))
        })
        .await
    }
}

#[derive(Clone)]
pub(crate) struct Connection {
    pub(crate) store: Memory,
    context: BackendContext,
    gate: Option<Gate>,
    generation: u32,
}

impl Connection {
    /// Runs `request` in a task, so that it arrives although the client has given up.
    async fn send<T: Send + 'static>(
        &self,
        request: impl FnOnce(&mut Contents, u64) -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        let Connection { store, context, gate, .. } = self.clone();
        let is_gated = gate.is_some();
        let arrive = async move {
            if let Some(gate) = gate {
                gate.request().await;
            }
            let [resolution, skew] =
                [store.options.clock_resolution, store.options.clock_skew].map(|it| it.as_micros() as u64);
            let (mut contents, uptime_us) = (store.contents.lock(), context.now().as_micros());
            let boot_us = *contents.boot_us.get_or_insert_with(|| context.clock().unix_micros() - uptime_us);
            // The two extremes are the worst case.
            let now_us = boot_us + uptime_us + if fastrand::bool() { skew } else { 0 };
            contents.requests += 1;
            if let Some(mut hook) = contents.during_request.take() {
                hook(&mut contents);
                contents.during_request = Some(hook);
            }
            request(&mut contents, now_us - now_us % resolution)
        };
        Ok(if is_gated { tokio::spawn(arrive).await? } else { arrive.await })
    }
}

#[async_trait]
impl RecordStore for Connection {
    async fn read(&mut self, key: &str) -> Result<Reading, StoreError> {
        let (is_silent, is_slow) = {
            let mut contents = self.store.contents.lock();
            if contents.lacks_table {
                return Err(StoreError::refused(ErrorKind::ConfigInvalid, "no table"));
            }
            let is_silent = contents.generation != self.generation || contents.silent_key == Some(key);
            contents.unanswered += usize::from(is_silent);
            (is_silent, contents.during_request.is_some())
        };
        if is_silent {
            std::future::pending::<()>().await;
        }
        if is_slow {
            // Concurrent reads then need several connections.
            self.context.io().spawn(async {}).await?;
        }
        let key = key.to_owned();
        self.send(move |contents, now_us| Reading::new(contents.records.get(&key).cloned(), now_us)).await
    }

    async fn read_unproven(&mut self, keys: &[String]) -> Result<Vec<Reading>, StoreError> {
        let Some(records) = self.store.contents.lock().former_primary.clone() else {
            return self.read_many(keys).await;
        };
        let keys = keys.to_vec();
        self.send(move |_, now_us| {
            let mut readings: Vec<_> =
                keys.iter().map(|key| Reading::new(records.get(key).cloned(), now_us)).collect();
            readings.iter_mut().for_each(|reading| reading.is_unproven = true);
            readings
        })
        .await
    }

    async fn write(&mut self, key: &str, expected: Option<&str>, body: &Body) -> Result<Written, StoreError> {
        let (key, expected, body) = (key.to_owned(), expected.map(str::to_owned), body.clone());
        self.send(move |contents, _| {
            let is_done = contents.swap(&key, expected.as_deref(), Some((body.id.clone(), body.bytes)));
            if contents.lose_reply.remove(&key) {
                return Err(StoreError::unknown(ErrorKind::Unavailable, "the reply was lost"));
            }
            Ok(if is_done { Written::Done(body.id) } else { Written::Conflict })
        })
        .await?
    }

    async fn list(&mut self, from: &str, limit: usize) -> Result<Vec<String>, StoreError> {
        let from = from.to_owned();
        self.send(move |contents, _| {
            contents.records.range(from..).take(limit).map(|it| it.0.clone()).collect()
        })
        .await
    }

    async fn delete(&mut self, key: &str, expected: &str) -> Result<bool, StoreError> {
        let (key, expected) = (key.to_owned(), expected.to_owned());
        self.send(move |contents, _| contents.swap(&key, Some(&expected), None)).await
    }

    async fn watch(&mut self) -> Result<Changes, StoreError> {
        let (sender, mut receiver) = unbounded_channel();
        self.store.contents.lock().watchers.push(sender);
        Ok(Box::pin(stream::poll_fn(move |cx| receiver.poll_recv(cx))))
    }

    async fn watch_key(&mut self, key: &str) -> Result<KeyChanges, StoreError> {
        let key = key.to_owned();
        let of_key = move |changed| std::future::ready((changed == key).then_some(Change::Written));
        Ok(self.watch().await?.filter_map(of_key).boxed())
    }

    async fn prepare(&mut self) -> Result<(), StoreError> {
        self.store.contents.lock().lacks_table = false;
        Ok(())
    }
}
