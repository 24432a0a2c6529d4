//! What a store provides so that clients can wait for the grants that its server has forgotten.

use std::fmt::Debug;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;

use crate::types::sync::MutexExt;
use crate::{
    AcquireRequest, BackendError, BootTime, Contention, FencedStore, LeaseBackend, LeaseName, Token,
};

/// A store whose server can lose acknowledged grants in a restart or a failover. After such an event its clients grant nothing for
/// one TTL, which is the recovery delay. A backend implements [`Forgetful::incarnation`], and offers itself as
/// [`Facets::forgetful`](crate::Facets::forgetful).
///
/// Clients keep a note about the last incarnation in the store, so that a new process notices an event too. The default methods keep
/// it among the fenced values.
#[async_trait]
pub trait Forgetful: LeaseBackend {
    /// The server that has `name`, as the backend last saw it. It does no I/O, and [`LatestIncarnation`] can hold the value. It must
    /// show a new server before an acquire returns that server's response. `None` before the first connection, and for a server that
    /// hides its identity.
    fn incarnation(&self, name: &LeaseName) -> Option<Arc<Incarnation>>;

    /// Reads the note from the server of `incarnation`.
    ///
    /// # Errors
    /// As [`FencedStore::get`].
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    async fn recall(&self, incarnation: &Incarnation) -> Result<Option<Vec<u8>>, BackendError> {
        let Some(values) = self.facets().fenced else { return Ok(None) };
        let found = FencedStore::get(values, &Incarnation::note_name(), &incarnation.note_key()).await?;
        Ok(found.map(|found| found.value))
    }

    /// Replaces the note on the server of `incarnation`. It is a short UTF-8 text, and must be as durable as a grant.
    ///
    /// # Errors
    /// As [`FencedStore::put`]. Safe to retry.
    ///
    /// # Cancel safety
    /// If the future is dropped, the note may have been replaced.
    async fn remember(&self, incarnation: &Incarnation, note: &[u8]) -> Result<(), BackendError> {
        let Some(values) = self.facets().fenced else { return Ok(()) };
        values.put(&Incarnation::note_name(), &incarnation.note_key(), note, Token::FIRST).await.map(drop)
    }
}

/// The recovery delay of a store, for refusals that its client has concluded from reads.
#[async_trait]
pub trait RecoveryDelay: Debug + Send + Sync {
    /// Fails as an acquire would, if a name that `request` depends on is in its delay. What was `seen` may then be outdated.
    async fn confirm_refusal(&self, request: &AcquireRequest, seen: &Contention) -> Result<(), BackendError>;

    /// The time since the server of `name` may last have lost grants. `None` if it delays nobody.
    async fn time_since_loss(&self, name: &LeaseName) -> Result<Option<Duration>, BackendError>;
}

/// One server process in one term as the primary, and what it knows about its durability.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Incarnation {
    /// Identifies the server process. It changes with each restart.
    pub process: String,
    /// Changes when a replica takes over. A restart should leave it as it is.
    pub lineage: String,
    /// A lower bound on the time since the process started.
    pub uptime: Duration,
    /// Whether the process has been a replica.
    pub promotion: Promotion,
    /// Whether every acknowledged write survives a crash of this server.
    pub survives_restart: bool,
    /// Whether every acknowledged write is on each replica that can take over.
    pub replication: Replication,
    /// Identifies the stream of writes that the server sends to its replicas, if a promoted one can name it in `follows`.
    pub stream: String,
    /// The `stream` that the server followed until its promotion. If that is not the noted one, another primary came in between.
    pub follows: String,
    /// Whether the server is on a loopback address or a Unix socket. Such a server is used at once if it has no note.
    pub is_local: bool,
    /// Tells the servers of a sharded store apart. A replica that takes over has the number of its primary.
    pub shard: u32,
    /// The note, if the backend has read it with the identity. That saves a new client a round trip.
    pub note: Option<Option<Vec<u8>>>,
    /// The URL parameter that turns the delay off, with its value, for messages.
    pub opt_out: Option<&'static str>,
    /// The server's wall clock, in milliseconds since the Unix epoch.
    pub clock_ms: u64,
    /// From before the request that read all this until after its response.
    pub read: Range<BootTime>,
}

/// Whether a server process has been a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Promotion {
    /// The server does not tell. Only a change of [`Incarnation::lineage`] shows a failover.
    Unknown,
    /// The process started as the primary.
    Never,
    /// It became the primary at least this long ago. That is zero if the server does not tell when.
    Ago(Duration),
}

/// Whether a failover keeps all acknowledged writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Replication {
    /// A replica can lack the last writes.
    Asynchronous,
    /// The server acknowledges a write only when all replicas have it.
    Synchronous,
    /// This client waits for all replicas. That counts until the server has a client that does not.
    AwaitedByClient,
}

impl Incarnation {
    /// A remote server that has just started, and promises no durability.
    pub fn new(process: impl Into<String>, clock_ms: u64, read: Range<BootTime>) -> Self {
        Incarnation {
            process: process.into(),
            lineage: String::new(),
            uptime: Duration::ZERO,
            promotion: Promotion::Unknown,
            survives_restart: false,
            replication: Replication::Asynchronous,
            stream: String::new(),
            follows: String::new(),
            is_local: false,
            shard: 0,
            note: None,
            opt_out: None,
            clock_ms,
            read,
        }
    }

    /// The name of the fenced values that have the note by default.
    pub fn note_name() -> LeaseName {
        // The migrations of every release leave the values of a name with this prefix in their store.
        LeaseName::new("leasehold:migration:server")
            .unwrap_or_else(|_| unreachable!("the name is a legal constant"))
    }

    /// The note's key among those values.
    pub fn note_key(&self) -> String {
        self.shard.to_string()
    }
}

/// The newest incarnation that a backend's connections to one server have seen.
#[derive(Debug, Default)]
pub struct LatestIncarnation(Mutex<Option<Arc<Incarnation>>>);

impl LatestIncarnation {
    /// Keeps `seen`, unless a later request has already been answered.
    pub fn set(&self, seen: Incarnation) {
        let mut latest = self.0.locked();
        if latest.as_ref().is_none_or(|latest| latest.read.start <= seen.read.start) {
            *latest = Some(Arc::new(seen));
        }
    }

    /// The value for [`Forgetful::incarnation`].
    pub fn get(&self) -> Option<Arc<Incarnation>> {
        self.0.locked().clone()
    }
}
