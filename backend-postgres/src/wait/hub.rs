//! One connection that listens for all waiters of a backend.
//!
//! 1. A waiter joins the bell of its name, and is made only when the connection listens. One channel serves all names
//!    of a namespace; a notification carries the name.
//! 2. A notification wakes the waiter whose ticket it carries. One without a ticket wakes all waiters of the name.
//! 3. The connection breaks: every bell rings once, since nobody knows what was missed, and once more when the new
//!    connection listens.
//! 4. Nobody has waited for [`LINGER`]: the connection is closed.
//! 5. A client that has no other connection sends its statements over this one ([`Hub::call`]).
//! 6. The server is nearly full: the waiters are woken and leave, and the connection is closed at once.
//!
//! What can go wrong, and where it is handled:
//! * The connection is half-open and silent: it is asked for a sign of life every [`PING_EVERY`].
//! * The server is away: tries with growing pauses, one at a time ([`Hub::connects`] counts them).
//! * A notification is lost all the same: waiters look again when the holder they saw has run out (I9).
//! * Whoever is woken runs code of the user: nobody is woken under the lock, which that code may want.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{Either, select};
use leasehold_core::{BackendContext, BackendError, BootTime, OwnerId, Wakeup, Wakeups};
use sqlx::postgres::PgRow;
use tokio::sync::{Notify, mpsc, oneshot, watch};

use crate::conn::connector::Connector;
use crate::conn::session::Failure;
use crate::error::{Does, ERRORS, Spoiled};
use crate::statements::PgQuery;

/// How long the connection stays when nobody waits.
const LINGER: Duration = Duration::from_secs(2);

/// The names that somebody waits for.
#[derive(Debug, Default)]
pub(crate) struct Hub {
    state: Mutex<State>,
    pub(super) wakeups: Arc<Wakeups>,
    pub(super) changed: Notify,
    pub(super) connects: AtomicU64,
    pub(super) is_crowded: AtomicBool,
}

/// A statement for the listener's connection.
pub(super) struct Call {
    pub(super) op: &'static str,
    pub(super) does: Does,
    pub(super) give_up: BootTime,
    pub(super) query: PgQuery,
    /// None if it was not sent.
    pub(super) answer: oneshot::Sender<Option<Result<Vec<PgRow>, Failure>>>,
}

#[derive(Debug)]
struct State {
    waiters: usize,
    /// What the task is doing. Watched by those who join.
    listening: watch::Sender<Listening>,
    /// Closed while no connection listens.
    calls: Option<mpsc::Sender<Call>>,
    is_running: bool,
    is_closed: bool,
    /// Since when nobody waits.
    empty_since: BootTime,
}

/// Whether notifications come in.
#[derive(Clone, Debug, Default)]
struct Listening {
    is_up: bool,
    /// Counts failed tries, so that whoever joins knows those that came after.
    failures: u64,
    last_error: Option<BackendError>,
}

impl Default for State {
    fn default() -> Self {
        State {
            waiters: 0,
            listening: watch::Sender::new(Listening::default()),
            calls: None,
            is_running: false,
            is_closed: false,
            empty_since: BootTime::ZERO,
        }
    }
}

/// A place at a name's bell. Dropping it leaves.
#[derive(Debug)]
pub(crate) struct Subscription {
    hub: Arc<Hub>,
    context: BackendContext,
    pub(crate) wakeup: Wakeup,
}

impl Hub {
    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn connects(&self) -> u64 {
        self.connects.load(Ordering::Relaxed)
    }

    pub(crate) fn is_up(&self) -> bool {
        self.state().listening.borrow().is_up
    }

    /// Whether the server was nearly full when the listener last asked.
    pub(crate) fn is_crowded(&self) -> bool {
        self.is_crowded.load(Ordering::Relaxed)
    }

    /// Runs a statement on the listener's connection. None if that is down or busy: nothing was sent then.
    ///
    /// # Cancel safety
    /// A statement that was sent runs to its end.
    pub(crate) async fn call(
        &self,
        conn: &Connector,
        op: &'static str,
        does: Does,
        give_up: BootTime,
        query: PgQuery,
    ) -> Option<Result<Vec<PgRow>, Failure>> {
        let (answer, answered) = oneshot::channel();
        let calls = self.state().calls.clone()?;
        calls.try_send(Call { op, does, give_up, query, answer }).ok()?;
        let limit = give_up.since(conn.now());
        let error = match select(answered, conn.context.sleep_until(give_up)).await {
            Either::Left((Ok(answer), _)) => return answer,
            _ if conn.now() < give_up => ERRORS.stopped(op, does),
            _ => ERRORS.timed_out(op, does, limit),
        };
        Some(Err(Failure { error, spoiled: Spoiled::ThisOne, retried: false }))
    }

    /// How many names are waited for, for tests.
    pub(crate) fn names(&self) -> usize {
        self.wakeups.names()
    }

    /// Joins a name's bell; returns when the connection listens. Calls `start` if no listener runs.
    ///
    /// # Errors
    /// Why it does not. Nothing is left behind.
    pub(super) async fn join(
        self: &Arc<Self>,
        conn: &Connector,
        name: &str,
        owner: &OwnerId,
        give_up: BootTime,
        start: impl FnOnce(),
    ) -> Result<Subscription, BackendError> {
        const OP: &str = "waiter";
        conn.refuse_closed(OP)?;
        let (mut subscription, mut listening, failures) = {
            let mut state = self.state();
            // A close that came meanwhile has told all who were there.
            if state.is_closed {
                return Err(ERRORS.closed(OP));
            }
            state.waiters += 1;
            if !state.is_running {
                state.is_running = true;
                start();
            }
            let wakeup = self.wakeups.subscribe_as(name, owner);
            // Read under the lock, so that a concurrent close counts as a later failure and ends the wait below.
            let failures = state.listening.borrow().failures;
            (
                Subscription { hub: Arc::clone(self), context: conn.context.clone(), wakeup },
                state.listening.subscribe(),
                failures,
            )
        };
        {
            let is_decided = |now: &Listening| now.is_up || now.failures > failures;
            let deciding = std::pin::pin!(listening.wait_for(is_decided));
            match select(deciding, conn.context.sleep_until(give_up)).await {
                Either::Left((Ok(now), _)) if now.is_up => {}
                Either::Left((Ok(now), _)) => {
                    return Err(now.last_error.clone().unwrap_or_else(|| ERRORS.closed(OP)));
                }
                Either::Left((Err(_), _)) => return Err(ERRORS.closed(OP)),
                Either::Right(_) => return Err(ERRORS.timed_out(OP, Does::Read, conn.config.op_timeout)),
            }
        }
        // Connecting has woken it for nothing.
        subscription.wakeup.woken().now_or_never();
        // One that came since has rung in vain.
        if self.state().is_closed { Err(ERRORS.closed(OP)) } else { Ok(subscription) }
    }

    /// Passes statements to the connection that now listens.
    pub(super) fn accept_calls(&self, calls: mpsc::Sender<Call>) {
        self.state().calls = Some(calls);
    }

    /// Tells those who join what the task is doing.
    fn tell(&self, change: impl FnOnce(&mut Listening)) {
        let listening = self.state().listening.clone();
        listening.send_modify(change);
    }

    /// Nothing comes in from here on.
    pub(super) fn down(&self, error: BackendError) {
        self.tell(|now| {
            now.is_up = false;
            now.failures += 1;
            now.last_error = Some(error);
        });
        self.wakeups.wake_all();
    }

    /// Everything comes in from here on; what came before may have been missed.
    pub(super) fn up(&self) {
        // Rung first: who joins is not to be woken by it.
        self.wakeups.wake_all();
        self.tell(|now| now.is_up = true);
    }

    /// Whether the listener may go: nobody has waited lately. It is gone for whoever joins then.
    pub(super) fn may_stop(&self, now: BootTime) -> bool {
        let mut state = self.state();
        let has_lingered = self.is_crowded() || now >= state.empty_since + LINGER;
        let stops = state.is_closed || (state.waiters == 0 && has_lingered);
        if stops {
            state.is_running = false;
            // Wakes nobody: whoever joins looks at it first.
            state.listening.send_if_modified(|listening| {
                listening.is_up = false;
                false
            });
        }
        stops
    }

    /// Wakes everybody for good; no listener runs any more.
    pub(crate) fn close(&self) {
        self.state().is_closed = true;
        self.down(ERRORS.closed("waiter"));
        self.changed.notify_one();
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        // Asked before the lock: the clock may be the user's.
        let now = self.context.now();
        let mut state = self.hub.state();
        state.waiters -= 1;
        if state.waiters == 0 {
            state.empty_since = now;
            drop(state);
            if self.hub.is_crowded() {
                self.hub.changed.notify_one();
            }
        }
    }
}
