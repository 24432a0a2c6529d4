//! How fast a store answers. [`crate::call`] derives deadlines from it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold_core::{BackendContext, BootTime};

/// Twenty faster answers fit into the default timeout, and no call needs more.
pub(crate) const SLOW: Duration = Duration::from_millis(100);
/// A request may take so many times as long as the one before it.
pub(crate) const SLACK: u32 = 4;

/// How fast one store answers.
#[derive(Debug)]
pub struct Pace {
    context: BackendContext,
    /// The timeout of one request.
    pub(crate) limit: Duration,
    /// What the last slow answer took. Zero on a fast link.
    took_ns: AtomicU64,
    /// When it arrived.
    heard_at_ns: AtomicU64,
    served_at_ns: AtomicU64,
}

impl Pace {
    /// For a store whose requests have the timeout `limit`.
    pub fn new(context: BackendContext, limit: Duration) -> Self {
        Pace {
            context,
            limit,
            took_ns: AtomicU64::new(0),
            heard_at_ns: AtomicU64::new(0),
            served_at_ns: AtomicU64::new(0),
        }
    }

    /// The context whose clock it uses.
    pub fn context(&self) -> &BackendContext {
        &self.context
    }

    /// The time for one round trip after a slow answer, at most the timeout. Zero on a fast link.
    pub fn allowance(&self) -> Duration {
        (Duration::from_nanos(self.took_ns.load(Ordering::Relaxed)) * SLACK).min(self.limit)
    }

    /// Reports that a pool's request has succeeded, however fast, so that the calls behind it keep waiting.
    pub fn served(&self, at: BootTime) {
        self.served_at_ns.fetch_max(at.as_nanos(), Ordering::Relaxed);
    }

    pub(crate) fn served_at(&self) -> BootTime {
        BootTime::from_nanos(self.served_at_ns.load(Ordering::Relaxed)).max(self.heard_at())
    }

    pub(crate) fn heard_at(&self) -> BootTime {
        BootTime::from_nanos(self.heard_at_ns.load(Ordering::Relaxed))
    }

    /// Reports that the store answered a request. A broken connection is no answer.
    pub fn answered(&self, sent_at: BootTime, now: BootTime) {
        if now.since(sent_at) >= SLOW {
            self.took_ns.store(now.as_nanos() - sent_at.as_nanos(), Ordering::Relaxed);
            self.heard_at_ns.fetch_max(now.as_nanos(), Ordering::Relaxed);
            self.context.restart_timeouts(now);
            return;
        }
        // A quick answer right after a slow one may have come from a buffer.
        let allowance = self.allowance();
        if !allowance.is_zero() && now >= self.heard_at() + allowance {
            self.took_ns.store(0, Ordering::Relaxed);
        }
    }
}
