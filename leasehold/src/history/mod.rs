//! An audit log: who held a name, when, with which token, and how each lease ended.
//!
//! 1. A [`Recorder`] listens to the [events](crate::events) of its process, and appends a line of JSON to a file for each grant
//!    and each end. [`History::refused`] adds a write that a resource rejected.
//! 2. Any number of processes write one file. Each line is one append without a lock, so a frozen process blocks no other.
//! 3. A full file is rotated to `FILE.1`, replacing the previous one.
//! 4. [`read`] returns the records, and [`holds()`] pairs grants with their ends.
//!
//! SQLite and PostgreSQL can keep the same records in a table, for all their clients: [`History::in_store`] writes it
//! and [`read_store`] reads it.
//!
//! ```
//! use leasehold::history::{self, History, Recorder};
//! use leasehold::{Settings, Wait};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! # let path = dir.path().join("history.jsonl");
//! Recorder::new(History::open(&path)?, "web-1").install()?; // or add it as a layer to your own subscriber
//!
//! let client = leasehold::client("memory://audited").await?;
//! let lease = client.acquire(&"nightly".parse()?, &Settings::new(), Wait::Forever).await?;
//! lease.release().await?;
//!
//! let (records, _unreadable) = history::read(&path)?;
//! let holds = history::holds(&records);
//! assert_eq!((holds[0].by.as_str(), holds[0].how()), ("web-1", Some("released")));
//! # Ok(())
//! # }
//! ```
//!
//! # Failure cases
//! * A process dies or the disk fills in the middle of a line: the next record is still found after the torn one.
//! * A holder is killed and records no end: the next grant bounds it ([`Hold::taken_over_ms`]). Until then only the store can
//!   tell whether the lease is still held.
//! * A process is frozen while it rotates the file: others continue up to twice the size. Later records are dropped and counted
//!   ([`History::missed`]).
//! * The disk hangs: ends are written by the watchdog's I/O thread, which also renews, so keep the file on a local disk. Loss
//!   notifications are never delayed.
//! * Power fails: the last lines may be lost, because nothing is synced.
//! * The store with the table is unavailable: records wait in a bounded queue, and are lost if the process ends first.

mod ended_by;
mod file;
mod holds;
mod reader;
mod recorder;
mod table;

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use leasehold_core::{BackendError, Lease, LeaseClient, LeaseName, LeaseState, Stale, Token};
use serde::{Deserialize, Serialize};

pub use ended_by::EndedBy;
use file::LogFile;
pub use file::{read, read_matching};
pub use holds::{Hold, holds};
use reader::Reader;
pub use recorder::Recorder;
use table::Table;

/// How each record begins. No text within one can hold this: quotes are escaped there.
const BEGIN: &str = r#"{"unix_ms":"#;

/// A line of a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AuditRecord {
    /// When, in milliseconds since 1970, by the clock of the machine that wrote it.
    pub unix_ms: u64,
    /// The name of the lease.
    #[serde(with = "as_text")]
    pub lease: LeaseName,
    /// What happened.
    #[serde(flatten)]
    pub event: Event,
    /// Whether it records the grant of a read lock.
    #[serde(rename = "shared", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_shared: bool,
    /// For an end that was not the holder's own decision: whose it was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_by: Option<EndedBy>,
}

/// What a record reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Event {
    /// The name was granted.
    Granted {
        /// The fencing token.
        #[serde(with = "as_text")]
        token: Token,
        /// Eight digits that tell this grant's owner from others.
        owner: String,
        /// Who holds it, for people.
        by: String,
        /// The kind of the store.
        backend: String,
    },
    /// The holder, or who cleaned up after it, saw its end.
    Ended {
        /// The owner of the grant.
        owner: String,
        /// `released`, the cause of a loss, or the limit that was reached, by the words of [`LeaseState::word`]; else
        /// what a release found: `already_released`, `not_held`, `refused`.
        how: String,
    },
    /// A resource refused a write that came late.
    Refused {
        /// The token that came with the write.
        #[serde(with = "as_text")]
        token: Token,
        /// The highest token that the resource had seen.
        #[serde(with = "as_text")]
        highest: Token,
        /// The resource.
        site: String,
    },
}

/// Tokens and names stand in a record as texts: a reader's double would round a token.
mod as_text {
    use std::fmt::Display;
    use std::str::FromStr;

    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<T: Display, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(value)
    }

    pub(super) fn deserialize<'de, T, D>(from: D) -> Result<T, D::Error>
    where
        T: FromStr<Err: Display>,
        D: Deserializer<'de>,
    {
        String::deserialize(from)?.parse().map_err(D::Error::custom)
    }
}

/// A file or a table of records, for who writes it. Clones count what they missed together.
#[derive(Clone, Debug)]
pub struct History {
    sink: Sink,
    missed: Missed,
}

// Released versions have these. A panic cannot leave the client of a table half changed.
impl std::panic::UnwindSafe for History {}
impl std::panic::RefUnwindSafe for History {}

#[derive(Clone, Debug)]
enum Sink {
    File(LogFile),
    Table(Table),
}

/// A shared count of records that are not written.
#[derive(Clone, Debug, Default)]
struct Missed(Arc<AtomicU64>);

impl Missed {
    fn add(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn remove(&self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl History {
    /// A file of this size is rotated. Two are kept, which is some ten thousand holds.
    pub const BYTES_MAX: u64 = 4 * 1024 * 1024;

    /// The history in the file at `path`, which is made where it is missing.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn open(path: impl Into<PathBuf>) -> io::Result<Self> {
        let log = LogFile { path: path.into() };
        log.file().map(|_| History { sink: Sink::File(log), missed: Missed::default() })
    }

    /// The history in the table of the client's store, which is created if it is missing; none if the store has no
    /// such table. A task on the current Tokio runtime writes it. Its records are [pending writes](LeaseClient::flush) of the client.
    ///
    /// # Errors
    /// As [`AuditLog::create`](leasehold_core::backend::AuditLog::create).
    ///
    /// # Cancel safety
    /// Dropped, the table may have been created.
    pub async fn in_store(client: &LeaseClient) -> Result<Option<Self>, BackendError> {
        let missed = Missed::default();
        let table = Table::open(client, missed.clone()).await?;
        Ok(table.map(|table| History { sink: Sink::Table(table), missed }))
    }

    /// Waits until the records so far are written, for `limit` at most. [`missed`](Self::missed) tells the result.
    ///
    /// # Cancel safety
    /// Dropped, the writing goes on.
    pub async fn flush(&self, limit: Duration) {
        if let Sink::Table(table) = &self.sink {
            let _ = tokio::time::timeout(limit, table.flush()).await;
        }
    }

    /// Records that a resource refused a write under the lease `name`: for who was told so. `site` says in a few words
    /// which resource.
    pub fn refused(&self, name: &LeaseName, stale: &Stale, site: impl Into<String>) {
        self.note(name, Event::Refused { token: stale.presented, highest: stale.highest, site: site.into() });
    }

    /// Records why the work under `lease` was stopped before its end: who stops work in time gives the lease back then,
    /// and no event tells of the loss or the limit.
    pub fn stopped(&self, lease: &Lease, end: &LeaseState) {
        let event = Event::Ended { owner: lease.fingerprint(), how: end.word().to_owned() };
        self.record(lease.name(), event, false, EndedBy::of_state(end));
    }

    /// Records who ended the grant of `name` to the holder with `fingerprint`. If its end is on record already, `how` is ignored.
    pub fn ended_by(&self, name: &LeaseName, fingerprint: &str, how: &str, by: EndedBy) {
        self.record(
            name,
            Event::Ended { owner: fingerprint.to_owned(), how: how.to_owned() },
            false,
            Some(by),
        );
    }

    /// How many records could not be written, or still wait for the store.
    pub fn missed(&self) -> u64 {
        self.missed.0.load(Ordering::Relaxed)
    }

    fn note(&self, name: &LeaseName, event: Event) {
        self.record(name, event, false, None);
    }

    fn record(&self, name: &LeaseName, event: Event, is_shared: bool, ended_by: Option<EndedBy>) {
        if self.append(name, event, is_shared, ended_by).is_err() {
            self.missed.add();
        }
    }

    fn append(
        &self,
        name: &LeaseName,
        event: Event,
        is_shared: bool,
        ended_by: Option<EndedBy>,
    ) -> io::Result<()> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let unix_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        let record =
            serde_json::to_string(&AuditRecord { unix_ms, lease: name.clone(), event, is_shared, ended_by })?;
        match &self.sink {
            Sink::File(log) => log.append(record)?,
            Sink::Table(table) => table.enqueue(name, record, &self.missed),
        }
        Ok(())
    }
}

/// As [`read`], from the table of the client's store, for the names that start with `prefix`; none if the store has no
/// such table.
///
/// # Errors
/// As [`AuditLog::records`](leasehold_core::backend::AuditLog::records).
///
/// # Cancel safety
/// Dropped, nothing remains.
pub async fn read_store(
    client: &LeaseClient,
    prefix: &str,
) -> Result<Option<(Vec<AuditRecord>, usize)>, BackendError> {
    let Some(log) = client.backend().facets().audit else { return Ok(None) };
    let lines = log.records(prefix).await?;
    // A write whose reply was lost has been repeated.
    let mut seen = BTreeSet::new();
    let mut reader = Reader::new(|_: &LeaseName| true);
    lines.iter().filter(|line| seen.insert(*line)).for_each(|line| reader.line(line));
    Ok(Some(reader.finish()))
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn name(text: &str) -> LeaseName {
        text.parse().expect("a legal name")
    }

    pub(super) fn ended(how: &str) -> Event {
        Event::Ended { owner: "00000000".to_owned(), how: how.to_owned() }
    }

    pub(super) fn granted(token: u64, by: &str) -> Event {
        let (owner, backend) = (format!("{token:08}"), "memory".to_owned());
        Event::Granted { token: Token::new(token).expect("legal"), owner, by: by.to_owned(), backend }
    }

    #[test]
    fn what_is_written_is_read_and_begins_as_it_must() {
        let stale = Event::Refused {
            token: Token::new(7).expect("legal"),
            highest: Token::LAST,
            site: "{\"unix_ms\":1}\n".to_owned(),
        };
        for event in [granted(7, "a \"b\""), ended("released"), stale] {
            let record = AuditRecord {
                unix_ms: 12,
                lease: name("n\"{\"unix_ms\":"),
                event,
                is_shared: false,
                ended_by: None,
            };
            let line = serde_json::to_string(&record).expect("JSON");
            assert!(line.starts_with(BEGIN) && line.rfind(BEGIN) == Some(0), "{line}");
            assert!(!line.contains('\n') && !line.contains(":7,"), "tokens are texts: {line}");
            assert_eq!(reader::records_of(&line), [record]);
        }
    }
}
