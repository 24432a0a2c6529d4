//! One connection attempt at a time, with backoff.
//!
//! Callers queue for a [`Turn`]. Those that queued behind a failed attempt share its error, so a server that is down gets
//! at most one attempt per backoff, however many callers there are.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold_core::{BackendContext, BackendError, BootTime};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, MutexGuard};

use crate::Pauses;

/// The error of a connection attempt. Unless a retry is expected to help anyway, the server has rejected the connection,
/// which a client that has connected before treats as an outage.
pub fn of_attempt(error: BackendError) -> BackendError {
    if error.is_retryable() { error } else { error.with_refused_connection() }
}

/// The attempts to open one kind of connection. `S` is the backend's own state, which a turn has to itself.
#[derive(Debug, Default)]
pub struct Reconnect<S = ()> {
    state: Mutex<(Failures, S)>,
    tries: AtomicU64,
    /// The backoff.
    pub pauses: Pauses,
}

#[derive(Debug, Default)]
struct Failures {
    count: u32,
    not_before: BootTime,
    last: Option<BackendError>,
}

/// The exclusive right to make an attempt.
#[derive(Debug)]
pub struct Turn<'a, S> {
    of: &'a Reconnect<S>,
    state: MutexGuard<'a, (Failures, S)>,
    tries_when_queued: u64,
}

impl<S> Reconnect<S> {
    /// The number of attempts so far.
    pub fn tries(&self) -> u64 {
        self.tries.load(Ordering::Relaxed)
    }

    /// Waits until no other attempt is under way.
    pub async fn turn(&self) -> Turn<'_, S> {
        let tries_when_queued = self.tries();
        Turn { of: self, state: self.state.lock().await, tries_when_queued }
    }

    /// None while an attempt is under way.
    pub fn try_turn(&self) -> Option<Turn<'_, S>> {
        Some(Turn { of: self, state: self.state.try_lock().ok()?, tries_when_queued: self.tries() })
    }
}

impl<S> Turn<'_, S> {
    /// The backend's own state.
    pub fn state(&mut self) -> &mut S {
        &mut self.state.1
    }

    /// Whether the last attempt failed.
    pub fn is_failing(&self) -> bool {
        self.state.0.count > 0
    }

    /// Waits out the backoff, and counts an attempt.
    ///
    /// # Errors
    /// That of an attempt that failed while this caller queued, or `closed()` if the watchdog has stopped.
    pub async fn begin(
        &mut self,
        context: &BackendContext,
        closed: impl FnOnce() -> BackendError,
    ) -> Result<(), BackendError> {
        if let Some(error) = self.state.0.last.as_ref().filter(|_| self.of.tries() > self.tries_when_queued) {
            return Err(error.clone());
        }
        let not_before = self.state.0.not_before;
        context.sleep_until(not_before).await;
        // Sleeps end at once when the watchdog has stopped.
        if context.now() < not_before {
            return Err(closed());
        }
        self.of.tries.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Records the outcome of the attempt.
    pub fn finish<T>(&mut self, outcome: &Result<T, BackendError>, now: BootTime) {
        let count = self.state.0.count;
        self.state.0 = match outcome {
            Ok(_) => Failures::default(),
            Err(error) => Failures {
                count: count.saturating_add(1),
                not_before: now + jittered(self.of.pauses.after(count)),
                last: Some(error.clone()),
            },
        };
    }
}

/// Runs `open` with the runtime that is to drive a new connection: the caller's if `for_caller`, else the I/O thread's.
///
/// `open` returns `None` if its task panicked, which is the only sign of a runtime that was built without I/O. The I/O
/// thread then takes over, as it does for callers without a runtime, and where a panic would abort the program.
pub async fn open_on_runtime<T: Send, F: Future<Output = Option<T>> + Send>(
    context: &BackendContext,
    for_caller: bool,
    open: impl Fn(Handle) -> F + Send,
) -> Option<T> {
    let own = Handle::try_current().ok().filter(|own| own.id() != context.io().id());
    if let Some(own) = own.filter(|_| for_caller && cfg!(panic = "unwind"))
        && let Some(opened) = open(own).await
    {
        return Some(opened);
    }
    open(context.io().clone()).await
}

/// A random time between half of `pause` and all of it, so that clients do not retry together.
pub fn jittered(pause: Duration) -> Duration {
    pause / 1_000 * (1_000 - fastrand::u32(..500))
}

#[cfg(test)]
mod tests {
    use leasehold_core::{Effect, ErrorKind, Watchdog};

    use super::*;

    #[tokio::test]
    async fn callers_behind_a_failed_attempt_share_its_error_and_the_next_one_backs_off() {
        let watchdog = Watchdog::start().expect("threads");
        let (context, reconnect) = (watchdog.context(), Reconnect::<()>::default());
        let error = |kind| BackendError::new(kind, Effect::Unknown, "test", "connect", "failed");
        let closed = || error(ErrorKind::Corrupt);
        let mut first = reconnect.turn().await;
        let failed_at = context.now();
        let (queued, ()) = tokio::join!(biased; async { reconnect.turn().await.begin(&context, closed).await }, async {
            first.begin(&context, closed).await.expect("no earlier attempt");
            first.finish::<()>(&Err(error(ErrorKind::Unavailable)), failed_at);
            drop(first);
        });
        assert_eq!((queued.map_err(|e| e.kind()), reconnect.tries()), (Err(ErrorKind::Unavailable), 1));

        let mut next = reconnect.turn().await;
        next.begin(&context, closed).await.expect("an attempt of its own");
        assert!(next.is_failing() && context.now() >= failed_at + reconnect.pauses.after(0) / 2);
        next.finish(&Ok(()), context.now());
        assert_eq!((next.is_failing(), reconnect.tries()), (false, 2));
    }
}
