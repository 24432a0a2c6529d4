//! Statements that a client without other connections sends over the listener's.

use leasehold_core::BootTime;
use parking_lot::Mutex;
use sqlx::postgres::PgRow;
use tokio::sync::{mpsc, oneshot};

use crate::conn::connector::Connector;
use crate::conn::session::Failure;
use crate::error::Does;
use crate::statements::PgQuery;

/// A statement for the listener's connection.
pub(crate) struct Call {
    pub(super) op: &'static str,
    pub(super) does: Does,
    pub(super) give_up: BootTime,
    pub(super) query: PgQuery,
    /// None if it was not sent.
    pub(super) answer: oneshot::Sender<Option<Result<Vec<PgRow>, Failure>>>,
}

/// The queue of the current listener. It is closed while no connection listens.
#[derive(Default)]
pub(crate) struct ListenerCalls(Mutex<Option<mpsc::Sender<Call>>>);

impl ListenerCalls {
    /// Opens the queue for a new connection.
    pub(super) fn accept(&self) -> mpsc::Receiver<Call> {
        let (sender, calls) = mpsc::channel(1);
        // Dropped outside the lock, because that wakes the old receiver.
        let _replaced = self.0.lock().replace(sender);
        calls
    }

    /// Runs a statement. None if the listener is down or busy: nothing was sent then.
    ///
    /// # Cancel safety
    /// A statement that was sent runs to its end.
    pub(crate) async fn run(
        &self,
        conn: &Connector,
        op: &'static str,
        does: Does,
        give_up: BootTime,
        query: PgQuery,
    ) -> Option<Result<Vec<PgRow>, Failure>> {
        let (answer, answered) = oneshot::channel();
        let calls = self.0.lock().clone()?;
        calls.try_send(Call { op, does, give_up, query, answer }).ok()?;
        let started = conn.now();
        match conn.context.timeout_at(give_up, answered).await {
            Some(Ok(answer)) => answer,
            _ => Some(Err(Failure::unanswered(conn.unanswered(op, does, started, give_up)))),
        }
    }
}
