//! Help for a client that nearer ones keep overtaking.

use std::fmt::Debug;
use std::time::Duration;

use async_trait::async_trait;

use crate::LeaseName;

/// A store whose clients delay their acquires on request. Mutual exclusion never depends on it.
#[async_trait]
pub trait PauseRivals: Debug + Send + Sync {
    /// Asks the other clients to delay their acquires of the lock `name` for a few steps, each of which `takes` that
    /// long. They may ignore the request, and a failure is not reported.
    async fn pause_rivals(&self, name: &LeaseName, takes: Duration);
}
