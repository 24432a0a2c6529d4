//! The hook of the recovery case.

use std::pin::Pin;
use std::sync::Arc;

use leasehold_core::{BackendContext, BackendError, LeaseBackend, async_trait};

pub(crate) const NO_LOSSY_SERVER: &str =
    "the harness has no server that loses writes (`Harness::lossy_server`)";

/// Starts a [`LossyServer`] when it is awaited. It may block its thread.
pub type StartLossyServer = Pin<Box<dyn Future<Output = Result<Box<dyn LossyServer>, String>> + Send>>;

/// A server that loses its last writes in a crash, and which only one case uses. Dropping it should end the server. Its settings
/// must allow that loss, because clients believe a server that claims to be durable.
///
/// The case connects clients, sets the checkpoint, makes calls, and restarts the server, each once and in that order. The two hooks
/// may block their thread. An error of either fails the case as a [harness error](crate::FailureKind::Harness).
#[async_trait]
pub trait LossyServer: Send + Sync + 'static {
    /// As [`Harness::connect`](crate::Harness::connect). The client must be able to reach the server after its restart.
    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError>;

    /// Saves the data that the restart goes back to.
    ///
    /// # Errors
    /// What went wrong.
    async fn checkpoint(&self) -> Result<(), String>;

    /// Kills the server, and starts it with the data of the checkpoint. No client may reach it before it has that data.
    ///
    /// # Errors
    /// What went wrong.
    async fn restart(&self) -> Result<(), String>;
}
