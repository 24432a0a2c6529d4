//! The last moment, by the server's clock, at which an attempt may be granted.

use std::sync::atomic::{AtomicI64, Ordering};

use leasehold_backend_common::ServerClock;
use leasehold_backend_common::call::Call;

/// It is set when a statement is sent, because the wait for a connection would use up an earlier one.
#[derive(Default)]
pub(crate) struct NotAfter<'a> {
    /// Without it, every statement is late.
    source: Option<(&'a ServerClock, Call<'a>)>,
    sent_us: AtomicI64,
}

impl<'a> NotAfter<'a> {
    pub(crate) fn new(clock: &'a ServerClock, call: Call<'a>) -> Self {
        NotAfter { source: Some((clock, call)), sent_us: AtomicI64::new(0) }
    }

    /// For a statement that is sent now.
    pub(crate) fn stamp(&self) -> i64 {
        let at_us = self.source.map_or(0, |(clock, call)| clock.at(call.deadline()));
        self.sent_us.store(i64::try_from(at_us).unwrap_or(i64::MAX), Ordering::Relaxed);
        self.sent()
    }

    /// That of the last statement.
    pub(crate) fn sent(&self) -> i64 {
        self.sent_us.load(Ordering::Relaxed)
    }
}
