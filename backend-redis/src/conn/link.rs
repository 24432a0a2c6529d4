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

use futures_util::future::{Either, select};
use leasehold_backend_common::{Pauses, WithoutSecret as _};
use leasehold_core::{BackendContext, BackendError, BootTime, ErrorKind, events};
use tokio::task::JoinSet;

use crate::SCHEME;
use crate::conn::server::Look;
use crate::conn::wire::Wire;
use crate::core::Store;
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
        store: &Arc<Store>,
    ) -> Result<Wire, BackendError> {
        let own = Arc::clone(store);
        let fresh = async move { own.open(op, Purpose::Renewals).await };
        if self.handshake.is_empty() {
            self.handshake.spawn_on(fresh, store.context.io());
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

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Whatever a caller asks, driven by the caller's runtime.
    Calls,
    /// The same for runtimes without a connection of their own, driven by the I/O thread.
    SharedCalls,
    /// Renewals and subscriptions.
    Renewals,
    /// An acquire: a call, which takes the connection of renewals while the backend only waits.
    Attempt,
    /// A release: a call, which takes the connection of renewals rather than opening one.
    Release,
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
        store: &Arc<Store>,
        purpose: Purpose,
        give_up: BootTime,
    ) -> Result<Arc<Wire>, BackendError> {
        let silent = match self.open_wire() {
            Some(wire) if purpose.trusts(&wire) => return Ok(wire),
            silent => silent,
        };
        let made = Box::pin(self.make(op, store, purpose));
        // It may only have been slow. The call itself is sent once: a second copy of a renewal could arrive late, with
        // a ttl that was changed meanwhile.
        let revived = pin!(revived(silent, &store.context));
        match select(select(made, revived), store.context.sleep_until(give_up)).await {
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
        store: &Arc<Store>,
        purpose: Purpose,
    ) -> Result<Arc<Wire>, BackendError> {
        let before = self.tries();
        let mut making = self.making.lock().await;
        if let Some(wire) = self.open_wire().filter(|wire| purpose.trusts(wire)) {
            return Ok(wire);
        }
        store.refuse_closed(op)?;
        // Somebody tried while this one stood in line.
        if let Some(error) = making.last.as_ref().filter(|_| self.tries() > before) {
            return Err(error.clone());
        }
        store.context.sleep_until(making.not_before).await;
        // Sleeps end at once when the watchdog has stopped.
        if store.now() < making.not_before {
            return Err(closed(op));
        }
        self.tries.fetch_add(1, Ordering::Relaxed);
        let opened = match purpose {
            Purpose::Renewals => making.open_for_renewals(op, store).await,
            _ => store.open(op, purpose).await,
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
                store.refuse_closed(op).inspect_err(|_| self.close())?;
                Ok(wire)
            }
            Err(error) => {
                making.not_before = store.now() + Store::jittered(self.pauses.after(making.failures));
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

impl Store {
    /// Opens a connection on the runtime where it is driven: the caller's for calls, the I/O thread's for renewals
    /// and for callers without a runtime.
    async fn open(self: &Arc<Self>, op: &'static str, purpose: Purpose) -> Result<Wire, BackendError> {
        let allow_eviction = self.config.allow_eviction;
        let look = match purpose {
            Purpose::Renewals => Look::Renewals,
            _ => Look::Later { allow_eviction },
        };
        self.open_looking(op, purpose, look).await
    }

    /// As [`Store::open`], with another look at the server.
    pub(crate) async fn open_looking(
        self: &Arc<Self>,
        op: &'static str,
        purpose: Purpose,
        look: Look,
    ) -> Result<Wire, BackendError> {
        let io = self.context.io();
        let limit = self.now() + self.config.connect_timeout;
        match (purpose, tokio::runtime::Handle::try_current()) {
            // Only a panic tells that a runtime has no I/O: not where that would abort the program.
            (Purpose::Calls, Ok(own)) if own.id() != io.id() && cfg!(panic = "unwind") => {
                match self.open_on(&own, op, purpose, look, limit).await {
                    // A runtime that was built without I/O: the watchdog's has it.
                    Err(Unopened::Panicked) => self.open_on(io, op, purpose, look, limit).await,
                    opened => opened,
                }
            }
            _ => self.open_on(io, op, purpose, look, limit).await,
        }
        .map_err(|unopened| match unopened {
            Unopened::Failed(error) => error.without_secret(self.config.password.as_ref()),
            Unopened::Panicked => closed(op),
        })
    }

    async fn open_on(
        self: &Arc<Self>,
        handle: &tokio::runtime::Handle,
        op: &'static str,
        purpose: Purpose,
        look: Look,
        limit: BootTime,
    ) -> Result<Wire, Unopened> {
        let store = Arc::clone(self);
        let opening = handle.spawn(async move {
            let (way, watched) = store.way(op).await?;
            let subscribes = purpose == Purpose::Renewals && !store.config.forbids_resp3;
            let hub = subscribes.then(|| Arc::downgrade(&store.hub));
            let mut wire =
                Wire::open(op, &way, &store.config, look, &store.clock, &store.context, hub).await?;
            wire.watched = watched;
            store.generation.connected_to(&wire.server.run_id);
            Ok(wire)
        });
        let stop = Aborted(opening.abort_handle());
        let opened = match select(opening, self.context.sleep_until(limit)).await {
            Either::Left((Ok(opened), _)) => opened.map_err(Unopened::Failed),
            Either::Left((Err(e), _)) if e.is_panic() => Err(Unopened::Panicked),
            // The runtime has gone; or the watchdog, and its sleeps end at once.
            Either::Left((Err(_), _)) => Err(Unopened::Failed(closed(op))),
            Either::Right(_) if self.now() < limit => Err(Unopened::Failed(closed(op))),
            Either::Right(_) => {
                let timed_out = std::io::ErrorKind::TimedOut.into();
                Err(Unopened::Failed(self.transport.trouble(op, timed_out)))
            }
        };
        drop(stop);
        opened
    }
}

/// Why there is no connection.
enum Unopened {
    Failed(BackendError),
    /// The task that opened it panicked.
    Panicked,
}

/// Ends a task when nobody waits for it any more.
struct Aborted(tokio::task::AbortHandle);

impl Drop for Aborted {
    fn drop(&mut self) {
        self.0.abort();
    }
}
