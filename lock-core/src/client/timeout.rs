//! Time limits of calls, on the watchdog's clock: a runtime's timers stop during suspend.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use crate::{BackendError, BootTime, Effect, ErrorKind, LeaseClient};

impl LeaseClient {
    /// The future's output, or none when `until` came first.
    pub(crate) async fn by<F: Future>(&self, until: BootTime, future: F) -> Option<F::Output> {
        let mut future = pin!(future);
        if until == BootTime::MAX {
            return Some(future.await);
        }
        // The sleep is made only when the first poll brought no output.
        let mut sleep = None;
        poll_fn(|cx| {
            if let Poll::Ready(output) = future.as_mut().poll(cx) {
                return Poll::Ready(Some(output));
            }
            let sleep = sleep.get_or_insert_with(|| self.0.watchdog.sleep_until(until));
            Pin::new(sleep).poll(cx).map(|()| None)
        })
        .await
    }

    pub(crate) async fn bounded<T>(
        &self,
        op: &'static str,
        effect: Effect,
        call: impl Future<Output = Result<T, BackendError>>,
    ) -> Result<T, BackendError> {
        self.bounded_from(self.now(), op, effect, call).await
    }

    /// As [`LeaseClient::bounded`], for a caller who has just read the clock.
    pub(crate) async fn bounded_from<T>(
        &self,
        now: BootTime,
        op: &'static str,
        effect: Effect,
        call: impl Future<Output = Result<T, BackendError>>,
    ) -> Result<T, BackendError> {
        let timeout = self.0.operation_timeout;
        match self.by(now + timeout, call).await {
            Some(result) => result,
            None => Err(self.timeout(op, effect, timeout)),
        }
    }

    pub(crate) fn timeout(&self, op: &'static str, effect: Effect, after: Duration) -> BackendError {
        let message = format!("the store did not respond within {after:?}");
        BackendError::new(ErrorKind::Timeout, effect, self.profile().name, op, message)
    }
}
