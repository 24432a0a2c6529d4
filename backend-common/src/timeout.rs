//! Timeouts of network stores.

use std::time::Duration;

/// Default timeout of one connection attempt.
pub const CONNECT: Duration = Duration::from_secs(2);
/// Default timeout of one request.
pub const OP: Duration = Duration::from_secs(2);
/// Default timeout of one request to an HTTP API, which queues requests under load. Kubernetes' own leaders allow as much.
pub const HTTP_OP: Duration = Duration::from_secs(5);
/// Minimum timeout: below it, a healthy network appears to be down.
pub const MIN: Duration = Duration::from_millis(10);
/// Maximum timeout: beyond it, a caller should retry instead.
pub const MAX: Duration = Duration::from_secs(60);
