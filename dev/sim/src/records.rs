//! The store of the scenario `records`: compare-and-swap only, with the product's own record layer in front of it.
//!
//! Every read and write is a message of its own, so writes arrive late, out of order, or without a reply.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use leasehold_core::{BackendError, Clock, Effect};
use leasehold_record::{
    Body, Options, Reading, RecordBackend, RecordStore, StoreError, Written, async_trait,
};

use crate::clock::MachineClock;
use crate::counts::Counts;
use crate::link::Link;

/// What has to happen in a search that is to prove something.
pub(crate) const REQUIRED: &[&str] = &[
    "request lost: swap",
    "reply lost: swap",
    "reply broken: swap",
    "reply lost: read",
    "request overtook another",
    "request to a frozen store",
    "swap conflicted",
    "coarse clock",
    "paused while holding",
    "crashed while holding",
    "process restarted",
    "wall clock stepped",
    "clock drifts",
    "renewed",
    "lost: expired",
    "acquire dropped",
    "acquire of unknown outcome",
    "stale write refused",
    "takeovers",
    "refusals",
];

type Contents = BTreeMap<String, (String, Vec<u8>)>;

/// Clones share the records.
#[derive(Clone)]
pub(crate) struct Records {
    contents: Arc<Mutex<Contents>>,
    clock: Arc<MachineClock>,
    options: Options,
    reads_batches: bool,
}

impl Records {
    pub(crate) fn draw(clock: Arc<MachineClock>, timeout: Duration, rng: &mut fastrand::Rng) -> Self {
        let mut options = Options::new("sim-records");
        (options.op_timeout, options.has_queue) = (timeout, rng.bool());
        options.poll_interval = Duration::from_millis(250);
        if rng.bool() {
            Counts::add("coarse clock");
            options.clock_resolution = Duration::from_secs(1);
            options.clock_skew = Duration::from_millis(rng.u64(..=1_000));
        }
        Records { contents: Arc::default(), clock, options, reads_batches: rng.u32(..4) > 0 }
    }

    pub(crate) fn backend(&self, link: &Link) -> RecordBackend {
        let connection = Connection { records: self.clone(), link: link.clone() };
        let connect = move || std::future::ready(Ok(connection.clone()));
        RecordBackend::lazy(self.options.clone(), link.context.clone(), connect).expect("valid options")
    }

    fn read(&self, key: &str) -> Reading {
        let [resolution, skew] =
            [self.options.clock_resolution, self.options.clock_skew].map(|it| it.as_micros() as u64);
        let now_us = self.clock.unix_micros() + if fastrand::bool() { skew } else { 0 };
        let found = self.contents.lock().unwrap_or_else(PoisonError::into_inner).get(key).cloned();
        Reading::new(found, now_us - now_us % resolution)
    }

    fn swap(&self, key: String, expected: Option<String>, body: Body) -> Written {
        let mut contents = self.contents.lock().unwrap_or_else(PoisonError::into_inner);
        if contents.get(&key).map(|(version, _)| version) != expected.as_ref() {
            Counts::add("swap conflicted");
            return Written::Conflict;
        }
        contents.insert(key, (body.id.clone(), body.bytes));
        Written::Done(body.id)
    }
}

#[derive(Clone)]
struct Connection {
    records: Records,
    link: Link,
}

fn failed(error: BackendError) -> StoreError {
    match error.effect() {
        Effect::None => StoreError::refused(error.kind(), error.message()),
        Effect::Unknown => StoreError::unknown(error.kind(), error.message()),
    }
}

#[async_trait]
impl RecordStore for Connection {
    async fn read(&mut self, key: &str) -> Result<Reading, StoreError> {
        let (records, key) = (self.records.clone(), key.to_owned());
        self.link.ask("read", move || records.read(&key)).await.map_err(failed)
    }

    async fn read_many(&mut self, keys: &[String]) -> Result<Vec<Reading>, StoreError> {
        let mut readings = Vec::new();
        for keys in keys.chunks(if self.records.reads_batches { usize::MAX } else { 1 }) {
            let (records, keys) = (self.records.clone(), keys.to_vec());
            let read = move || keys.iter().map(|key| records.read(key)).collect::<Vec<_>>();
            readings.extend(self.link.ask("read", read).await.map_err(failed)?);
        }
        Ok(readings)
    }

    async fn write(&mut self, key: &str, expected: Option<&str>, body: &Body) -> Result<Written, StoreError> {
        let (records, key, expected) = (self.records.clone(), key.to_owned(), expected.map(str::to_owned));
        let body = body.clone();
        self.link.ask("swap", move || records.swap(key, expected, body)).await.map_err(failed)
    }
}
