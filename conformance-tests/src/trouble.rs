//! The hook of the `trouble/` cases.

use std::pin::Pin;

use leasehold_core::async_trait;

use crate::OverTcp;

pub(crate) const NO_TROUBLED_SERVER: &str = "the harness has no such hook (`Harness::troubled_server`)";

/// A passing state in which a running server turns its clients away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Trouble {
    /// From the beginning, a login needs credentials that were never valid before. At the end, they replace the old ones where
    /// running clients find them, such as in a password file. Open connections may stay valid.
    NewCredentials,
    /// The server refuses to change any lease, with the answer by which it asks clients to slow down. It keeps their connections.
    Throttling,
    /// The server refuses to change any lease, with a well-formed error whose code the backend does not list.
    UnknownError,
}

/// Starts a [`TroubledServer`] when it is awaited. It may block its thread.
pub type StartTroubledServer = Pin<Box<dyn Future<Output = Result<Box<dyn TroubledServer>, String>> + Send>>;

/// A server that can be put into one [`Trouble`], which no other case may notice. An account or a namespace of a shared server
/// will do. The case reaches it only through a proxy.
///
/// The case calls `begin` and `end` in turn, possibly several times. Both may block their thread, and must have taken effect when they
/// return. An error of either fails the case as a [harness error](crate::FailureKind::Harness).
#[async_trait]
pub trait TroubledServer: OverTcp + 'static {
    /// Begins the trouble.
    ///
    /// # Errors
    /// What went wrong.
    async fn begin(&self) -> Result<(), String>;

    /// Ends the trouble.
    ///
    /// # Errors
    /// What went wrong.
    async fn end(&self) -> Result<(), String>;
}
