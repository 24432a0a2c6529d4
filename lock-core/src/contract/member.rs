//! What a store provides so that a quorum can quarantine and readmit it.

use std::fmt::Debug;
use std::time::Duration;

use async_trait::async_trait;

use crate::{BackendError, LeaseName, Token};

/// A server process that may have started from outdated data, and was not admitted since.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restart {
    /// Identifies the process: at most 64 letters and digits.
    pub process: String,
    /// A lower bound on the time since the previous process stopped serving; `None` if the store does not
    /// know it.
    pub uptime: Option<Duration>,
}

impl Restart {
    /// The restart that started `process`.
    pub fn new(process: impl Into<String>, uptime: Option<Duration>) -> Self {
        Restart { process: process.into(), uptime }
    }
}

/// What a quorum needs from its nodes besides leases. A node without this facet votes, but after a data loss it stays out
/// until an operator raises its epoch.
///
/// The default methods suit a store that makes every write durable before it acknowledges it.
#[async_trait]
pub trait Member: Debug + Send + Sync {
    /// The largest token that the store has granted or reserved for any name, if there is one.
    ///
    /// # Errors
    /// As [`LeaseBackend::inspect`](crate::LeaseBackend::inspect).
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    async fn highest_token(&self) -> Result<Option<Token>, BackendError>;

    /// Atomically checks that `name` is still held with `token`, and if so raises the floor of all names to
    /// `floor`. Returns whether it did. A store that has lost its data since that grant is therefore left
    /// unchanged, however late the call arrives.
    ///
    /// # Errors
    /// As [`LeaseAdmin::raise_floor`](crate::LeaseAdmin::raise_floor). Safe to retry.
    ///
    /// # Cancel safety
    /// If the future is dropped, the floor may have been raised. It is never lowered.
    async fn raise_floor_while(
        &self,
        name: &LeaseName,
        token: Token,
        floor: Token,
    ) -> Result<bool, BackendError>;

    /// A number that changes before this client uses a connection to another server process. Does no I/O. The quorum calls
    /// [`Member::restart`] once for each value.
    fn generation(&self) -> u64 {
        0
    }

    /// The restart in which the server may have lost acknowledged writes, until its process is [admitted](Member::admit).
    /// A store that has no admitted process on record admits the current one.
    ///
    /// # Errors
    /// Any kind. Safe to retry.
    ///
    /// # Cancel safety
    /// If the future is dropped, the first process may have been admitted.
    async fn restart(&self) -> Result<Option<Restart>, BackendError> {
        Ok(None)
    }

    /// Records for all clients that the process of `restart` may vote. Never admits a later process.
    ///
    /// # Errors
    /// Any kind. Safe to retry.
    ///
    /// # Cancel safety
    /// If the future is dropped, the process may have been admitted.
    async fn admit(&self, restart: &Restart) -> Result<(), BackendError> {
        let _ = restart;
        Ok(())
    }
}
