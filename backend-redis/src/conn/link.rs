//! A place for one connection: made when it is needed, made anew when it broke.
//!
//! One caller makes it, the others wait for the outcome and share it: an error too. Between two tries lies a pause
//! that grows to a second ([`Pauses`]), so that a server that is away, or refuses us, is asked at most once a pause, however
//! many leases and callers there are (a bound that is tested).
//!
//! Renewals have no time for a connection that may be dead, nor for a long pause: a lease of 2 s that is renewed after
//! a third has 1.3 s left, and a command that runs under it is stopped before its end. So a renewal that had no answer
//! is repeated on whatever answers first, a new connection or the silent one; and no pause is longer than the core's. A handshake
//! takes several round trips, perhaps longer than a renewal waits: it goes on without its caller.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::{Either, select};
use leasehold_backend_common::Pauses;
use leasehold_core::{BackendContext, BackendError, BootTime, ErrorKind, events};
use tokio::task::JoinSet;

use crate::SCHEME;
use crate::conn::connector::{Connector, Purpose};
use crate::conn::wire::Wire;
use crate::error::{closed, refused};

/// A place for one connection.
#[derive(Debug)]
pub(crate) struct Link {
    current: Mutex<Option<Arc<Wire>>>,
    making: tokio::sync::Mutex<Making>,
    tries: AtomicU64,
    /// Between two tries, as those who use it have time.
    pub(crate) pauses: Pauses,
}

/// What was tried.
#[derive(Debug, Default)]
struct Making {
    failures: u32,
    not_before: BootTime,
    last: Option<BackendError>,
    /// At most one: a handshake for renewals, which outlives the renewal that began it.
    handshake: JoinSet<Result<Wire, BackendError>>,
}

impl Making {
    /// Opens a connection for renewals. An earlier handshake may be slow or dead, so a new one races it.
    async fn open_for_renewals(
        &mut self,
        op: &'static str,
        conn: &Arc<Connector>,
    ) -> Result<Wire, BackendError> {
        let own = Arc::clone(conn);
        let fresh = async move { own.open(op, Purpose::Renewals).await };
        if self.handshake.is_empty() {
            self.handshake.spawn_on(fresh, conn.context.io());
            let joined = self.handshake.join_next().await.and_then(Result::ok);
            return joined.unwrap_or_else(|| Err(closed(op)));
        }
        let opened = match select(pin!(self.handshake.join_next()), pin!(fresh)).await {
            Either::Left((Some(Ok(Ok(wire))), _)) if wire.is_open() => Ok(wire),
            Either::Left((_, fresh)) => fresh.await,
            Either::Right((opened, _)) => opened,
        };
        self.handshake = JoinSet::new();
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
    pub(crate) fn new() -> Self {
        Link {
            current: Mutex::default(),
            making: tokio::sync::Mutex::default(),
            tries: AtomicU64::new(0),
            pauses: Pauses::default(),
        }
    }

    /// A link that is connected already.
    pub(crate) fn connected(wire: Wire) -> Self {
        let link = Link::new();
        link.put(Some(Arc::new(wire)));
        link
    }

    fn put(&self, wire: Option<Arc<Wire>>) {
        let replaced =
            std::mem::replace(&mut *self.current.lock().unwrap_or_else(PoisonError::into_inner), wire);
        drop(replaced);
    }

    /// The connection, if it is open.
    pub(crate) fn open_wire(&self) -> Option<Arc<Wire>> {
        let current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        current.as_ref().filter(|wire| wire.is_open()).cloned()
    }

    /// Whether it has a connection, open or broken.
    pub(crate) fn was_connected(&self) -> bool {
        self.current.lock().unwrap_or_else(PoisonError::into_inner).is_some()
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
        if let Ok(mut making) = self.making.try_lock() {
            making.handshake = JoinSet::new();
        }
    }

    /// How often a connection was tried.
    pub(crate) fn tries(&self) -> u64 {
        self.tries.load(Ordering::Relaxed)
    }

    /// The connection, made where there is none, until `give_up`.
    ///
    /// # Errors
    /// Why there is none. Nothing was sent.
    pub(crate) async fn wire(
        &self,
        op: &'static str,
        conn: &Arc<Connector>,
        purpose: Purpose,
        give_up: BootTime,
    ) -> Result<Arc<Wire>, BackendError> {
        let silent = match self.open_wire() {
            Some(wire) if purpose.trusts(&wire) => return Ok(wire),
            silent => silent,
        };
        let made = Box::pin(self.make(op, conn, purpose));
        // It may only have been slow. The call itself is sent once: a second copy of a renewal could arrive late, with
        // a ttl that was changed meanwhile.
        let revived = pin!(revived(silent, &conn.context));
        match select(select(made, revived), conn.context.sleep_until(give_up)).await {
            Either::Left((Either::Left((made, _)), _)) => made,
            Either::Left((Either::Right((wire, made)), _)) => {
                drop(made);
                self.drop_handshake();
                Ok(wire)
            }
            Either::Right(_) => Err(refused(
                op,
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
        let before = self.tries();
        let mut making = self.making.lock().await;
        if let Some(wire) = self.open_wire().filter(|wire| purpose.trusts(wire)) {
            return Ok(wire);
        }
        conn.refuse_closed(op)?;
        // Somebody tried while this one stood in line.
        if let Some(error) = making.last.as_ref().filter(|_| self.tries() > before) {
            return Err(error.clone());
        }
        conn.context.sleep_until(making.not_before).await;
        // Sleeps end at once when the watchdog has stopped.
        if conn.now() < making.not_before {
            return Err(closed(op));
        }
        self.tries.fetch_add(1, Ordering::Relaxed);
        let opened = match purpose {
            Purpose::Renewals => making.open_for_renewals(op, conn).await,
            _ => conn.open(op, purpose).await,
        };
        match opened {
            Ok(wire) => {
                *making = Making::default();
                let wire = Arc::new(wire);
                let is_again = self.was_connected();
                self.put(Some(Arc::clone(&wire)));
                drop(making);
                if is_again {
                    events::reconnected(SCHEME, "a connection");
                }
                // A close that came meanwhile has not seen it.
                conn.refuse_closed(op).inspect_err(|_| self.close())?;
                Ok(wire)
            }
            Err(error) => {
                making.not_before = conn.now() + jittered(self.pauses.after(making.failures));
                making.failures += 1;
                making.last = Some(error.clone());
                Err(error)
            }
        }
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

/// A time shortened at random by up to a half, so that many who wait do not come at once.
pub(crate) fn jittered(d: Duration) -> Duration {
    d.mul_f64(1.0 - fastrand::f64() / 2.0)
}
