//! The timeouts that stores report while they connect, and what their first read took.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The longest timeouts that were [reported](crate::BackendContext::report_timeouts), or zero. A quorum or a migration has
/// several stores.
#[derive(Debug, Default)]
pub struct StoreTimeouts {
    connect_ms: AtomicU64,
    request_ms: AtomicU64,
    pub(crate) first_read: OnceLock<Duration>,
}

impl StoreTimeouts {
    pub(crate) fn add(&self, connect: Duration, request: Duration) {
        for (longest, timeout) in [(&self.connect_ms, connect), (&self.request_ms, request)] {
            longest.fetch_max(u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX), Ordering::Relaxed);
        }
    }

    /// The timeout of a connection attempt.
    pub fn connect(&self) -> Duration {
        Duration::from_millis(self.connect_ms.load(Ordering::Relaxed))
    }

    /// The timeout of a request.
    pub fn request(&self) -> Duration {
        Duration::from_millis(self.request_ms.load(Ordering::Relaxed))
    }

    /// How long the check for an unfinished migration took, if it read the store.
    pub fn first_read(&self) -> Option<Duration> {
        self.first_read.get().copied()
    }
}
