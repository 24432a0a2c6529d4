//! Sends a pending write until the store acknowledges it.

use std::time::Duration;

use crate::engine::events;
use crate::kit::retry::{Retry, Setback};
use crate::types::pending::Ticket;
use crate::{BackendError, Effect, LeaseClient, LeaseName, WriteKind};

/// Between two warnings about the same request.
const WARN_EVERY: Duration = Duration::from_secs(10);

impl LeaseClient {
    /// Sends a request on `name` until it succeeds or `retry` gives up. `ticket` shows its last error meanwhile.
    pub(crate) async fn retrying<T: Send, F: Future<Output = Result<T, BackendError>> + Send>(
        &self,
        (op, name): (&'static str, &LeaseName),
        mut retry: Retry,
        ticket: Option<&Ticket>,
        request: impl Fn() -> F + Send,
    ) -> Result<T, BackendError> {
        self.refuse_inherited(op)?;
        // For a backend without timeouts of its own.
        let limit = retry.limit.saturating_add(self.0.operation_timeout);
        let (end, mut warned_at) = (self.now() + limit, None);
        loop {
            let (sent_at, answer) = (self.now(), request());
            let answer = self.by(end, answer).await;
            let answer = answer.unwrap_or_else(|| Err(self.timeout(op, Effect::Unknown, limit)));
            if let Some(ticket) = ticket {
                ticket.set_error(answer.as_ref().err());
            }
            let now = self.now();
            let Err(error) = answer else { return answer };
            let Some(next) = retry.next(Setback::of(&error), sent_at, now) else { return Err(error) };
            if warned_at.is_none_or(|at| now.since(at) >= WARN_EVERY) {
                warned_at = Some(now);
                events::no_answer(self.profile().name, name, &error, next.since(now));
            }
            self.0.watchdog.sleep_until(next).await;
        }
    }

    /// Lists the history as pending until the ticket is dropped. Public for `leasehold::history`.
    #[doc(hidden)]
    pub fn history_ticket(&self, name: &LeaseName) -> Option<Ticket> {
        let now = self.now();
        (!self.is_inherited()).then(|| self.0.pending.add(WriteKind::History, name, now, now))
    }

    /// Sends a record of the history until the store accepts or rejects it. Public for `leasehold::history`.
    ///
    /// # Errors
    /// The store's rejection.
    #[doc(hidden)]
    pub async fn write_history<T: Send, F: Future<Output = Result<T, BackendError>> + Send>(
        &self,
        ticket: &Ticket,
        request: impl Fn() -> F + Send,
    ) -> Result<T, BackendError> {
        let retry = Retry::of(WriteKind::History, Duration::MAX);
        self.retrying(("history", ticket.name()), retry, Some(ticket), request).await
    }
}
