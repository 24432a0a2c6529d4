//! A place for one connection: made when it is needed, made anew when it broke.
//!
//! One caller makes it, and the others share the outcome ([`Reconnect`]).
//!
//! Renewals have no time for a connection that may be dead, nor for a long pause: a lease of 2 s that is renewed after
//! a third has 1.3 s left, and a command that runs under it is stopped before its end. So a renewal that had no answer
//! is repeated on whatever answers first, a new connection or the silent one; and no pause is longer than the core's. A handshake
//! takes several round trips, perhaps longer than a renewal waits: it goes on without its caller.

use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{Either, select};
use leasehold_backend_common::call::Call;
use leasehold_backend_common::reconnect::Reconnect;
use leasehold_core::{BackendContext, BackendError, ErrorKind, events};
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::SCHEME;
use crate::conn::connector::{Connector, Purpose};
use crate::conn::wire::Wire;
use crate::error::{closed, refused};

/// A place for one connection.
#[derive(Debug, Default)]
pub(crate) struct Link {
    current: Mutex<Option<Arc<Wire>>>,
    pub(crate) reconnect: Reconnect<Handshake>,
}

/// At most one: a handshake for renewals, which outlives the renewal that began it.
#[derive(Debug, Default)]
pub(crate) struct Handshake(JoinSet<Result<Wire, BackendError>>);

impl Handshake {
    /// Opens a connection for renewals. An earlier handshake may be slow or dead, so a new one races it.
    async fn open_for_renewals(
        &mut self,
        op: &'static str,
        conn: &Arc<Connector>,
    ) -> Result<Wire, BackendError> {
        let own = Arc::clone(conn);
        let fresh = async move { own.open(op, Purpose::Renewals).await };
        if self.0.is_empty() {
            self.0.spawn_on(fresh, conn.context.io());
            let joined = self.0.join_next().await.and_then(Result::ok);
            return joined.unwrap_or_else(|| Err(closed(op)));
        }
        let opened = match select(pin!(self.0.join_next()), pin!(fresh)).await {
            Either::Left((Some(Ok(Ok(wire))), _)) if wire.is_open() => Ok(wire),
            Either::Left((_, fresh)) => fresh.await,
            Either::Right((opened, _)) => opened,
        };
        self.0 = JoinSet::new();
        opened
    }
}

impl Purpose {
    /// Whether such a call is sent on this connection as it stands.
    fn trusts(self, wire: &Wire) -> bool {
        self != Purpose::Renewals || !wire.is_doubted()
    }
}

impl Link {
    pub(crate) fn put(&self, wire: Option<Arc<Wire>>) {
        let replaced = std::mem::replace(&mut *self.current.lock(), wire);
        drop(replaced);
    }

    /// The connection, if it is open.
    pub(crate) fn open_wire(&self) -> Option<Arc<Wire>> {
        self.current.lock().as_ref().filter(|wire| wire.is_open()).cloned()
    }

    /// Whether it has a connection, open or broken.
    pub(crate) fn was_connected(&self) -> bool {
        self.current.lock().is_some()
    }

    /// Ends the connection.
    pub(crate) fn close(&self) {
        if let Some(wire) = self.open_wire() {
            wire.close();
        }
        self.put(None);
        self.drop_handshake();
    }

    /// Lets go of the connection. It ends when the calls under way have their answers.
    pub(crate) fn let_go(&self) {
        self.put(None);
    }

    /// Ends a handshake that nobody waits for.
    fn drop_handshake(&self) {
        if let Some(mut turn) = self.reconnect.try_turn() {
            *turn.state() = Handshake::default();
        }
    }

    /// How often a connection was tried.
    pub(crate) fn tries(&self) -> u64 {
        self.reconnect.tries()
    }

    /// The connection, made where there is none.
    ///
    /// # Errors
    /// Why there is none. Nothing was sent.
    pub(crate) async fn wire(
        &self,
        call: Call<'_>,
        conn: &Arc<Connector>,
        purpose: Purpose,
    ) -> Result<Arc<Wire>, BackendError> {
        let silent = match self.open_wire() {
            Some(wire) if purpose.trusts(&wire) => return Ok(wire),
            silent => silent,
        };
        let made = Box::pin(self.make(call.op(), conn, purpose));
        // It may only have been slow. The call itself is sent once: a second copy of a renewal could arrive late, with
        // a ttl that was changed meanwhile.
        let revived = Box::pin(revived(silent, &conn.context));
        match call.task(select(made, revived)).await.ok() {
            Some(Either::Left((made, _))) => made,
            Some(Either::Right((wire, made))) => {
                drop(made);
                self.drop_handshake();
                Ok(wire)
            }
            None => Err(refused(
                call.op(),
                ErrorKind::Unavailable,
                "connecting to the server timed out. Check that it is running and reachable; on a slow link raise connect_timeout and op_timeout in the URL",
            )),
        }
    }

    async fn make(
        &self,
        op: &'static str,
        conn: &Arc<Connector>,
        purpose: Purpose,
    ) -> Result<Arc<Wire>, BackendError> {
        let mut turn = self.reconnect.turn().await;
        if let Some(wire) = self.open_wire().filter(|wire| purpose.trusts(wire)) {
            return Ok(wire);
        }
        conn.refuse_closed(op)?;
        turn.begin(&conn.context, || closed(op)).await?;
        let opened = match purpose {
            Purpose::Renewals => turn.state().open_for_renewals(op, conn).await,
            _ => conn.open(op, purpose).await,
        };
        turn.finish(&opened, conn.now());
        let wire = Arc::new(opened?);
        let is_again = self.was_connected();
        self.put(Some(Arc::clone(&wire)));
        drop(turn);
        if is_again {
            events::reconnected(SCHEME, "a connection");
        }
        // A close that came meanwhile has not seen it.
        conn.refuse_closed(op).inspect_err(|_| self.close())?;
        Ok(wire)
    }
}

/// The silent connection, once it answers after all.
async fn revived(silent: Option<Arc<Wire>>, context: &BackendContext) -> Arc<Wire> {
    if let Some(wire) = silent
        && wire.answers(context).await
    {
        return wire;
    }
    std::future::pending().await
}
