//! What a store implements.

use std::fmt;
use std::time::Duration;

use futures_util::stream::BoxStream;
use leasehold_core::backend::Incarnation;
use leasehold_core::{ErrorKind, Finding, LeaseName, async_trait};

use crate::error::StoreError;
use crate::options::Guarantees;

/// The longest key, in bytes of UTF-8.
pub const KEY_BYTES_MAX: usize = "values/".len() + LeaseName::BYTES_MAX;

/// The keys of records that were written or deleted. The stream ends when the subscription is lost.
pub type Changes = BoxStream<'static, String>;

/// The changes of one record. The stream ends when the subscription is lost.
pub type KeyChanges = BoxStream<'static, Change>;

/// What happened to a watched record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// leasehold wrote it. Waiters read it again.
    Written,
    /// It was deleted, or another program changed who holds it. Its holder also renews at once.
    Disturbed,
}

/// One connection to a store of versioned records. Only [`read`](Self::read) and [`write`](Self::write) are required.
///
/// The backend sends one request at a time, applies timeouts, and drops the connection after a failure. All calls run on
/// the watchdog's I/O thread, so they must not block.
///
/// If the driver has a pool, let each connection be a handle of one shared client, whose pool has room for twice
/// [`Options::connections`](crate::Options::connections) and for requests that have timed out. A timeout drops the request's
/// future, unless you set [`Options::finishes_requests`](crate::Options::finishes_requests).
///
/// Keys are compared byte for byte. A version is any text that the key has not had before, even before a deletion.
///
/// | Optional method | Adds |
/// |---|---|
/// | `list`, with `Options::can_list`; or `list_page`, if the store cannot list in order | `list`, `force-release`, `epoch raise`, `init` and migration |
/// | `delete` | `gc` |
/// | `read_many`, with `Options::keys_per_read` | fewer requests for waiters, readers and semaphores |
/// | `replace_many`, with `Options::keys_per_write` | two requests for a batch of renewals |
/// | `write_then_read`, and `write_then_read_many` beside `read_many` | two requests for an acquire |
/// | `write_many`, with `Options::calls_per_request` | one request for many concurrent calls |
/// | `read_unproven` | faster locks and polls, if it is costly to prove that a read is current |
/// | `read_durably`, with `Options::has_early_visibility` | safety in a crash, if reads can return a write before its flush |
/// | `incarnation` | the recovery delay, if a restart or a failover can lose acknowledged writes |
/// | `is_crowded`; `is_overcrowded`, with `Options::has_connection_limit` | waiters that leave connections to others |
/// | `watch`, with `Options::can_watch` | notifications instead of polling |
/// | `handshake` | checks of the server when a client connects |
/// | `guarantees` | a durability and a clock skew that depend on the server |
/// | `prepare`, `examine` | creating the table in `init`, and further checks in `doctor` |
///
/// Readers are kept in the name's record, each with its own TTL. With `Options::has_queue`, they wait in arrival order.
#[async_trait]
pub trait RecordStore: Send + 'static {
    /// Reads a record and the store's time. The result must include every write that completed before this call, so never
    /// read from a replica or a cache.
    ///
    /// # Errors
    /// Any failure. An absent record is not one.
    async fn read(&mut self, key: &str) -> Result<Reading, StoreError>;

    /// Replaces the record if its version is `expected`, or creates it if `expected` is `None` and the key is absent, in one
    /// atomic step. Turn off the client's own retries: they report a write that was applied as a conflict.
    ///
    /// # Errors
    /// Any failure. A conflict is not one.
    async fn write(&mut self, key: &str, expected: Option<&str>, body: &Body) -> Result<Written, StoreError>;

    /// As [`write`](Self::write), and reads the record `then` once that write is visible to all other clients. Implement it if one
    /// request can do both: an acquire then takes two. Without a reading, the backend reads that record by itself.
    /// A store that can only confirm that `then` is unchanged may repeat an earlier reading of it, with that reading's time.
    ///
    /// # Errors
    /// As [`write`](Self::write). If only the read fails, return no reading, or an error whose effect is unknown.
    async fn write_then_read(
        &mut self,
        key: &str,
        expected: Option<&str>,
        body: &Body,
        then: &str,
    ) -> Result<(Written, Option<Reading>), StoreError> {
        let _ = then;
        Ok((self.write(key, expected, body).await?, None))
    }

    /// As [`write_then_read`](Self::write_then_read), with one reading for each key of `then`, or none at all. It is called only
    /// with [`Options::keys_per_read`](crate::Options::keys_per_read) above one, for the grant of a name that may have permits.
    ///
    /// # Errors
    /// As [`write_then_read`](Self::write_then_read).
    async fn write_then_read_many(
        &mut self,
        key: &str,
        expected: Option<&str>,
        body: &Body,
        then: &[String],
    ) -> Result<(Written, Vec<Reading>), StoreError> {
        let _ = then;
        Ok((self.write(key, expected, body).await?, Vec::new()))
    }

    /// Reads up to [`Options::keys_per_read`](crate::Options::keys_per_read) records, either from one snapshot or in the order
    /// of `keys`. Returns one reading per key, in that order. Implement it, and raise that option, if one request can do that.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    async fn read_many(&mut self, keys: &[String]) -> Result<Vec<Reading>, StoreError> {
        let mut readings = Vec::with_capacity(keys.len());
        for key in keys {
            readings.push(self.read(key).await?);
        }
        Ok(readings)
    }

    /// As [`read_many`](Self::read_many), without the proof that the server is still the primary. During a failover it may return
    /// the records of a former primary, and writes that will be rolled back. Set [`Reading::is_unproven`] in each such reading.
    ///
    /// The backend calls it for polls, and for reads that a write will check. It decides nothing else by them, and repeats
    /// the read instead. A later [`read`](Self::read) must include any write that this has shown, unless that was rolled back.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    async fn read_unproven(&mut self, keys: &[String]) -> Result<Vec<Reading>, StoreError> {
        self.read_many(keys).await
    }

    /// Makes the writes of up to [`Options::calls_per_request`](crate::Options::calls_per_request) calls, each as
    /// [`write`](Self::write) does, and returns the result of each. One write's conflict must not stop the others. Their keys
    /// differ, and they are all creates or all replacements.
    ///
    /// Then reads `then`, which may be empty, as [`write_then_read_many`](Self::write_then_read_many) does.
    ///
    /// # Errors
    /// A failure of the whole request. After a [refusal](StoreError::refused) that keeps the connection, the backend sends each
    /// write by itself, so none may have been applied.
    async fn write_many(
        &mut self,
        swaps: &[Swap],
        then: &[String],
    ) -> Result<(Vec<Result<Written, StoreError>>, Vec<Reading>), StoreError> {
        let _ = (swaps, then);
        Err(StoreError::refused(ErrorKind::Unsupported, "this store cannot combine writes"))
    }

    /// As [`read`](Self::read), but returns a record only once its version is as durable as an acknowledged write. The backend
    /// calls it before a read alone confirms a renewal or a repeated write. Declare it in
    /// [`Options::has_early_visibility`](crate::Options::has_early_visibility).
    ///
    /// Read and flush in one request: after a restart between two, the flush would succeed although the version is lost.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    async fn read_durably(&mut self, key: &str) -> Result<Reading, StoreError> {
        let _ = key;
        Err(StoreError::refused(ErrorKind::Unsupported, "this store cannot make a read wait for its flush"))
    }

    /// Replaces up to [`Options::keys_per_write`](crate::Options::keys_per_write) existing records, each if its version is the
    /// expected one, and returns how many it replaced. Only each single replacement must be atomic. Implement it, and raise
    /// that option, if one request can do that: renewals then take two requests per batch.
    ///
    /// # Errors
    /// Any failure. Some of the records may have been replaced.
    async fn replace_many(&mut self, records: &[Replacement]) -> Result<usize, StoreError> {
        let mut replaced = 0;
        for Replacement { key, expected, body } in records {
            replaced += usize::from(self.write(key, Some(expected), body).await? != Written::Conflict);
        }
        Ok(replaced)
    }

    /// Returns the first `limit` keys that are `from` or greater, in byte order and as recent as a read. A page may have
    /// another length, but only the end is empty. Administration and migration need it: declare it in
    /// [`Options::can_list`](crate::Options::can_list). Keys that differ from `from` before the first slash may be left out.
    ///
    /// # Errors
    /// Any failure.
    async fn list(&mut self, from: &str, limit: usize) -> Result<Vec<String>, StoreError> {
        let _ = (from, limit);
        Err(StoreError::refused(ErrorKind::Unsupported, "this store cannot list its records"))
    }

    /// One request of a list. A store that cannot list in order implements this instead of [`list`](Self::list), and returns
    /// [`Listing::Unordered`]. `cursor` is that of the previous page, which may have come over another connection.
    ///
    /// # Errors
    /// Any failure.
    async fn list_page(
        &mut self,
        from: &str,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<Listing, StoreError> {
        let _ = cursor;
        self.list(from, limit).await.map(Listing::Ordered)
    }

    /// Deletes the record if its version is `expected`, in one atomic step, and returns whether it did. The default deletes
    /// nothing, so `gc` frees no space.
    ///
    /// # Errors
    /// Any failure.
    async fn delete(&mut self, key: &str, expected: &str) -> Result<bool, StoreError> {
        let _ = (key, expected);
        Ok(false)
    }

    /// Subscribes to changes, on a connection that is used for nothing else. They only trigger reads, so they may be lost or
    /// repeated. Declare it in [`Options::can_watch`](crate::Options::can_watch).
    ///
    /// # Errors
    /// Any failure. Waiters then poll.
    async fn watch(&mut self) -> Result<Changes, StoreError> {
        Err(StoreError::refused(ErrorKind::Unsupported, "this store cannot watch its records"))
    }

    /// As [`watch`](Self::watch) for one record, which is waited for or held. Declare it in
    /// [`Options::key_watches`](crate::Options::key_watches).
    ///
    /// # Errors
    /// Any failure. Waiters then poll.
    async fn watch_key(&mut self, key: &str) -> Result<KeyChanges, StoreError> {
        let _ = key;
        Err(StoreError::refused(ErrorKind::Unsupported, "this store cannot watch a record"))
    }

    /// Sends one request of the checks that a client makes once, when it connects, and returns whether it was the last. Each
    /// call has its own timeout, and may be made on another connection. It must change no record, and bear being repeated.
    ///
    /// # Errors
    /// Any failure. The client then does not connect, unless it was throttled briefly. A call after the first that times out
    /// is repeated up to four times, while the store answers reads.
    async fn handshake(&mut self) -> Result<bool, StoreError> {
        Ok(true)
    }

    /// Corrects what the options `assumed`, once, when a client connects: after the handshake, or instead of it if the table is
    /// missing and may not be created. The result holds for the life of the client. It must change no record.
    ///
    /// # Errors
    /// Any failure. The client then does not connect.
    async fn guarantees(&mut self, assumed: Guarantees) -> Result<Guarantees, StoreError> {
        Ok(assumed)
    }

    /// Creates the table or bucket if it is missing, for `leasehold init`.
    ///
    /// # Errors
    /// Any failure.
    async fn prepare(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Checks the server's settings, for `leasehold doctor`.
    ///
    /// # Errors
    /// Any failure.
    async fn examine(&mut self) -> Result<Vec<Finding>, StoreError> {
        Ok(Vec::new())
    }

    /// How many more connections the server accepts, if it limits them, for `leasehold migrate plan`.
    ///
    /// # Errors
    /// Any failure.
    async fn free_connections(&mut self) -> Result<Option<u64>, StoreError> {
        Ok(None)
    }

    /// The server that has answered this connection's last request. Implement it if a restart or a failover can lose acknowledged
    /// writes: clients then grant nothing for one TTL after such an event. The first connection decides whether the store has that
    /// delay.
    ///
    /// Read the identity at the login, unless a connection can outlive its server. A new client saves a round trip if the login also
    /// reads the [note](crate::note).
    fn incarnation(&self) -> Option<&Incarnation> {
        None
    }

    /// Whether the server was near its connection limit when this connection was opened. A client that holds no lease then
    /// keeps no connection while it waits.
    fn is_crowded(&self) -> bool {
        false
    }

    /// Whether the server has become so full that a waiter must give up a connection for which there was room. Waiters ask every
    /// ten seconds. Declare it in [`Options::has_connection_limit`](crate::Options::has_connection_limit).
    ///
    /// # Errors
    /// Any failure. The waiter then keeps its connection.
    async fn is_overcrowded(&mut self) -> Result<bool, StoreError> {
        Ok(false)
    }

    /// False if the next request must first open a socket, as in an HTTP client. It then also gets
    /// [`Options::connect_timeout`](crate::Options::connect_timeout).
    fn is_connected(&self) -> bool {
        true
    }

    /// Says goodbye to the server.
    async fn close(self: Box<Self>) {}
}

/// One page of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Listing {
    /// As [`RecordStore::list`] returns them.
    Ordered(Vec<String>),
    /// Any keys, even smaller or repeated ones. A scan fetches all pages once, and sorts them in memory.
    Unordered {
        /// The keys of this page, which may be none.
        keys: Vec<String>,
        /// Where the next page starts, unless this is the last.
        cursor: Option<String>,
    },
}

/// The result of a read.
#[derive(Clone)]
#[non_exhaustive]
pub struct Reading {
    /// The record's version and bytes, unless it is absent.
    pub found: Option<(String, Vec<u8>)>,
    /// The store's clock at some moment during the request, in microseconds since the Unix epoch.
    pub now_us: u64,
    /// Set if another program has taken this lease since leasehold last wrote it. If leasehold never did, `found` has the
    /// version and no bytes.
    pub foreign: Option<Foreign>,
    /// Set by [`RecordStore::read_unproven`] if a failover may have made this reading wrong.
    pub is_unproven: bool,
}

impl Reading {
    /// A reading of `found`, a version and its bytes, at the store's time `now_us`. Never pass the client's time.
    pub fn new(found: Option<(String, Vec<u8>)>, now_us: u64) -> Self {
        Reading { found, now_us, foreign: None, is_unproven: false }
    }
}

/// A holder that follows another program's protocol, in a store whose leases both can take.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Foreign {
    /// Who it is. Empty if it has released the lease.
    pub identity: String,
    /// It stops within this time after its last write.
    pub ttl: Duration,
    /// A time of the store from which `ttl` may be counted. Without one, a client must see no change for all of `ttl`.
    pub since_us: Option<u64>,
    /// When it took the lease, in milliseconds since the Unix epoch. For display only.
    pub acquired_unix_ms: u64,
}

impl Foreign {
    /// A holder whose times are unknown.
    pub fn new(identity: impl Into<String>, ttl: Duration) -> Self {
        Foreign { identity: identity.into(), ttl, since_us: None, acquired_unix_ms: 0 }
    }
}

/// The holder in a lease record, for a store that shows it to other programs. It contains no secret.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Holder {
    /// The owner's fingerprint. `None` if the name is kept without a holder.
    pub fingerprint: Option<String>,
    /// The holder's label, which may be empty.
    pub label: String,
    /// How long the name stays taken without another write.
    pub ttl: Duration,
    /// The store's time in the read that preceded this write.
    pub stamp_us: u64,
}

/// A record to write.
#[derive(Clone)]
#[non_exhaustive]
pub struct Body {
    /// 32 random hexadecimal digits, which `bytes` contains too. A store without versions of its own keeps this as the version.
    pub id: String,
    /// The record, as JSON.
    pub bytes: Vec<u8>,
    /// Set if the record is a lease that is taken.
    pub holder: Option<Holder>,
}

/// One write of [`RecordStore::replace_many`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Replacement {
    /// The record's key.
    pub key: String,
    /// The version that the record must have.
    pub expected: String,
    /// The new record.
    pub body: Body,
}

/// One write of [`RecordStore::write_many`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Swap {
    /// The record's key.
    pub key: String,
    /// The version that the record must have, or `None` if it must be absent.
    pub expected: Option<String>,
    /// The new record.
    pub body: Body,
}

/// The result of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Written {
    /// It was applied, and the record now has this version.
    Done(String),
    /// The record had another version, and the write was not applied.
    Conflict,
}

// Records contain owner IDs, so neither type prints its bytes (I12).
impl fmt::Debug for Reading {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = self.found.as_ref().map(|(version, _)| version);
        f.debug_struct("Reading").field("version", &version).field("now_us", &self.now_us).finish()
    }
}

impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Body").field("id", &self.id).finish_non_exhaustive()
    }
}
