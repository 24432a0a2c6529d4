//! What a backend gets from the watchdog it works for.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::kit::call_context::{CallContext, relayed, restart_at};
use crate::kit::request_timeout::{RequestTimeout, queue_deadline};
use crate::kit::store_timeouts::StoreTimeouts;
use crate::kit::timers::{Sleep, TimerHandle, timeout_at};
use crate::types::fork::Origin;
use crate::{BootTime, Clock, OwnerId};

/// The clock, the timers and the I/O runtime of a watchdog, for backends, waiters and combinators.
///
/// This is a weak handle that keeps no thread alive. After the watchdog stops, sleeps complete at once and
/// tasks no longer run.
#[derive(Clone)]
pub struct BackendContext {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) timers: TimerHandle,
    pub(crate) io: tokio::runtime::Handle,
    pub(crate) may_create: bool,
    pub(crate) origin: Origin,
    pub(crate) reported: Option<Arc<StoreTimeouts>>,
}

impl BackendContext {
    /// The clock that deadlines use.
    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.clock
    }

    /// Whether a backend may create its file, tables or keys. It may not for commands that only read, such as
    /// `leasehold list`, and should then read a missing store as empty.
    pub fn may_create(&self) -> bool {
        self.may_create
    }

    /// The context for a client that only reads. Backends skip the checks that write, so it must not acquire.
    #[must_use]
    pub fn for_reading(self) -> Self {
        BackendContext { may_create: false, ..self }
    }

    /// Whether the watchdog was started before a fork, so that its threads are not in this process.
    pub fn is_inherited(&self) -> bool {
        self.origin.is_inherited()
    }

    /// The current time on the boot clock.
    pub fn now(&self) -> BootTime {
        self.clock.now()
    }

    /// Completes when the boot clock reaches `at`. Unlike the runtime's timers, it follows a manual clock and
    /// counts time spent in suspend.
    pub fn sleep_until(&self, at: BootTime) -> Sleep {
        self.timers.sleep_until(at)
    }

    /// The output of `future`, or `None` if the boot clock reaches `at` first. An output that is ready wins, and
    /// needs no timer. The future is dropped on a timeout, so pass `&mut future` to keep it.
    pub fn timeout_at<F: Future>(&self, at: BootTime, future: F) -> impl Future<Output = Option<F::Output>> {
        timeout_at(|| self.timers.clone(), at, future)
    }

    /// As [`BackendContext::timeout_at`], for a time that is `limit` after this call.
    pub fn timeout<F: Future>(&self, limit: Duration, future: F) -> impl Future<Output = Option<F::Output>> {
        self.timeout_at(self.now() + limit, future)
    }

    /// As [`BackendContext::timeout`], but the time [restarts](BackendContext::restart_timeouts) with each request that the
    /// backend reports.
    pub fn request_timeout<F: Future>(
        &self,
        limit: Duration,
        call: F,
    ) -> impl Future<Output = Option<F::Output>> {
        RequestTimeout::new(self.now(), limit).run(|at| self.sleep_until(at), call)
    }

    /// Makes the client's timeout of the current call count from `at`. A backend whose calls take several requests reports
    /// each successful response, so that the timeout covers one request. It must end a call that makes no progress itself.
    ///
    /// Call it from the future that the client awaits. It has no effect from a spawned task.
    pub fn restart_timeouts(&self, at: BootTime) {
        restart_at(at);
    }

    /// When the attempt began that the current call is part of, or else now. A backend whose calls wait for a connection
    /// serves the earliest first, so that an attempt of several calls queues only once.
    ///
    /// Call it from the future that the client awaits.
    pub fn attempt_began(&self) -> BootTime {
        CallContext::current().attempt().began.min(self.now())
    }

    /// Until when the current call may wait for a connection. `None` if no timeout of a client encloses it.
    pub fn queue_deadline(&self) -> Option<BootTime> {
        queue_deadline()
    }

    /// Reports the store's own timeouts of a connection attempt and of a request, so that a client's default timeout does not
    /// cut them short. A backend calls this before it connects.
    pub fn report_timeouts(&self, connect: Duration, request: Duration) {
        if let Some(reported) = &self.reported {
            reported.add(connect, request);
        }
    }

    /// A context whose backends [report](BackendContext::report_timeouts) to `reported`.
    #[must_use]
    pub fn reporting_to(self, reported: Option<Arc<StoreTimeouts>>) -> Self {
        BackendContext { reported, ..self }
    }

    /// The output of `call`, whose [restarts](BackendContext::restart_timeouts) also go to `relay`. A spawned task can so
    /// pass them on to its caller.
    #[allow(clippy::future_not_send)] // Send whenever its arguments are
    pub fn relay_restarts<F: Future>(
        &self,
        call: F,
        relay: impl Fn(BootTime),
    ) -> impl Future<Output = F::Output> {
        relayed(call, relay)
    }

    /// Completes `pause` after this call, by the boot clock.
    pub fn sleep(&self, pause: Duration) -> Sleep {
        self.sleep_until(self.now() + pause)
    }

    /// The I/O thread's runtime. Open and drive the connections for renewals here, so that they keep working
    /// when every worker of the application's runtime is blocked.
    pub fn io(&self) -> &tokio::runtime::Handle {
        &self.io
    }

    /// Requests an immediate renewal of the lease of `owner`. A backend calls this when it suspects that a
    /// grant is gone, because its session ended or its record was deleted. Only the renewal's result changes
    /// the lease's state, so a false alarm costs one call.
    ///
    /// Does nothing if a renewal is in flight, the watchdog does not renew this lease, or the watchdog has
    /// stopped.
    pub fn renew_soon(&self, owner: OwnerId) {
        if let Some(watchdog) = self.timers.0.upgrade() {
            watchdog.renew_soon(owner);
        }
    }
}

impl fmt::Debug for BackendContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackendContext").field("clock", &self.clock).finish_non_exhaustive()
    }
}
