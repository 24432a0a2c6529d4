//! Work for the listener's connection: heartbeats, and the statements of a client without other connections.

use std::pin::pin;

use futures_util::FutureExt as _;
use futures_util::future::{Either, select};
use leasehold_backend_common::call::Call;
use leasehold_backend_common::listen::LOST;
use leasehold_core::{BackendError, BootTime, ErrorKind};
use parking_lot::Mutex;
use sqlx::postgres::PgRow;
use tokio::sync::{mpsc, oneshot};

use crate::conn::session::Failure;
use crate::error::{Does, ERRORS};
use crate::statements::PgQuery;
use crate::wait::heartbeats::{Heartbeat, LOCKS_MAX};

/// What the listener does between notifications.
pub(crate) enum Request {
    Call(QueuedCall),
    Heartbeat(Heartbeat),
}

/// A statement for the listener's connection.
pub(crate) struct QueuedCall {
    pub(super) op: &'static str,
    pub(super) does: Does,
    pub(super) deadline: BootTime,
    pub(super) query: PgQuery,
    /// None if it was not sent.
    pub(super) answer: oneshot::Sender<Option<Result<Vec<PgRow>, Failure>>>,
}

/// The queues of the current listener. They are closed while no connection listens.
#[derive(Default)]
pub(crate) struct ListenerCalls(Mutex<Option<(mpsc::Sender<QueuedCall>, mpsc::Sender<Heartbeat>)>>);

/// The listener's end of its queues.
pub(super) struct Requests(mpsc::Receiver<QueuedCall>, mpsc::Receiver<Heartbeat>);

impl Requests {
    /// Calls go first, because a heartbeat has a fallback.
    pub(super) async fn next(&mut self) -> Option<Request> {
        match select(pin!(self.0.recv()), pin!(self.1.recv())).await {
            Either::Left((call, _)) => call.map(Request::Call),
            Either::Right((heartbeat, _)) => heartbeat.map(Request::Heartbeat),
        }
    }

    /// Tells the callers that are still waiting that nothing was sent.
    pub(super) async fn close(mut self) {
        self.0.close();
        while let Some(unsent) = self.0.recv().await {
            let _ = unsent.answer.send(None);
        }
    }
}

impl ListenerCalls {
    /// Opens the queues for a new connection.
    pub(super) fn accept(&self) -> Requests {
        let (calls, heartbeats) = (mpsc::channel(1), mpsc::channel(LOCKS_MAX));
        // Dropped outside the lock, because that wakes the old receivers.
        let _replaced = self.0.lock().replace((calls.0, heartbeats.0));
        Requests(calls.1, heartbeats.1)
    }

    /// The heartbeat is dropped if the listener is down or has too many.
    pub(super) fn beat(&self, heartbeat: Heartbeat) {
        let senders = self.0.lock().clone();
        if let Some((_, heartbeats)) = senders {
            let _ = heartbeats.try_send(heartbeat);
        }
    }

    /// Runs a statement. None if the listener is down or busy: nothing was sent then.
    ///
    /// # Cancel safety
    /// A statement that was sent runs to its end.
    pub(crate) async fn run(
        &self,
        call: Call<'_>,
        does: Does,
        query: PgQuery,
    ) -> Option<Result<Vec<PgRow>, Failure>> {
        let (answer, answered) = oneshot::channel();
        let (calls, _) = self.0.lock().clone()?;
        calls
            .try_send(QueuedCall { op: call.op(), does, deadline: call.first_deadline(), query, answer })
            .ok()?;
        let error = match call.task(answered).await {
            Ok(Ok(answer)) => return answer,
            Ok(Err(_)) => dropped(call, does),
            Err(expired) => expired.error(ERRORS, call.op(), does),
        };
        Some(Err(Failure::unanswered(error)))
    }
}

/// The error of a statement that the listener has dropped, perhaps after sending it.
fn dropped(call: Call<'_>, does: Does) -> BackendError {
    // Sleeps end at once when the watchdog has stopped.
    match call.context().sleep_until(BootTime::MAX).now_or_never() {
        Some(()) => ERRORS.stopped(call.op(), does),
        None => ERRORS.unanswered(call.op(), does, ErrorKind::Unavailable, LOST),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use leasehold_backend_common::Pace;
    use leasehold_core::{Effect, Watchdog};

    use super::*;

    #[tokio::test]
    async fn a_dropped_statement_can_be_retried() {
        let (watchdog, calls) = (Watchdog::start().expect("threads"), ListenerCalls::default());
        let (pace, mut requests) = (Pace::new(watchdog.context(), Duration::from_secs(60)), calls.accept());
        let running = calls.run(Call::new(&pace), Does::Write, sqlx::query("SELECT"));
        let (answer, ()) = tokio::join!(running, async { drop(requests.next().await) });
        let error = answer.and_then(Result::err).expect("a failure").error;
        assert_eq!((error.kind(), error.effect()), (ErrorKind::Unavailable, Effect::Unknown));
    }
}
