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
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{Either, select};
use leasehold_backend_common::{Pauses, WithoutSecret as _};
use leasehold_core::{BackendError, BootTime, ErrorKind, OwnerId, Wakeup, Wakeups, events};
use sqlx::Executor as _;
use sqlx::postgres::{PgListener, PgNotification, PgPoolOptions, PgRow};
use tokio::sync::{Notify, mpsc, oneshot, watch};

use crate::SCHEME;
use crate::conn::abandoned::{InFlight, Process};
use crate::conn::hosts::first_primary;
use crate::conn::login::log_in;
use crate::conn::session::{Failure, Purpose, Session};
use crate::core::Store;
use crate::error::{Does, ERRORS, Spoiled, connecting, native, spoils};
use crate::statements::PgQuery;

/// How long the connection stays when nobody waits.
const LINGER: Duration = Duration::from_secs(2);
/// How often a quiet connection is asked for a sign of life.
const PING_EVERY: Duration = Duration::from_secs(2);

/// The names that somebody waits for, and the task that listens.
#[derive(Debug, Default)]
pub(crate) struct Hub {
    state: Mutex<State>,
    wakeups: Arc<Wakeups>,
    changed: Notify,
    connects: AtomicU64,
    is_crowded: AtomicBool,
}

/// A statement for the listener's connection.
struct Call {
    op: &'static str,
    does: Does,
    give_up: BootTime,
    query: PgQuery,
    /// None if it was not sent.
    answer: oneshot::Sender<Option<Result<Vec<PgRow>, Failure>>>,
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
    store: Weak<Store>,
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
        store: &Store,
        op: &'static str,
        does: Does,
        give_up: BootTime,
        query: PgQuery,
    ) -> Option<Result<Vec<PgRow>, Failure>> {
        let (answer, answered) = oneshot::channel();
        let calls = self.state().calls.clone()?;
        calls.try_send(Call { op, does, give_up, query, answer }).ok()?;
        let limit = give_up.since(store.now());
        let error = match select(answered, store.context.sleep_until(give_up)).await {
            Either::Left((Ok(answer), _)) => return answer,
            _ if store.now() < give_up => ERRORS.stopped(op, does),
            _ => ERRORS.timed_out(op, does, limit),
        };
        Some(Err(Failure { error, spoiled: Spoiled::ThisOne, retried: false }))
    }

    /// How many names are waited for, for tests.
    pub(crate) fn names(&self) -> usize {
        self.wakeups.names()
    }

    /// Joins a name's bell; returns when the connection listens.
    ///
    /// # Errors
    /// Why it does not. Nothing is left behind.
    pub(crate) async fn join(
        store: &Arc<Store>,
        name: &str,
        owner: &OwnerId,
        give_up: BootTime,
    ) -> Result<Subscription, BackendError> {
        const OP: &str = "waiter";
        store.refuse_closed(OP)?;
        let hub = &store.hub;
        let (mut subscription, mut listening) = {
            let mut state = hub.state();
            // A close that came meanwhile has told all who were there.
            if state.is_closed {
                return Err(ERRORS.closed(OP));
            }
            state.waiters += 1;
            if !state.is_running {
                state.is_running = true;
                store.context.io().spawn(listen(Arc::downgrade(store), Arc::clone(hub)));
            }
            let wakeup = hub.wakeups.subscribe_as(name, owner);
            (
                Subscription { hub: Arc::clone(hub), store: Arc::downgrade(store), wakeup },
                state.listening.subscribe(),
            )
        };
        let failures = listening.borrow().failures;
        {
            let is_decided = |now: &Listening| now.is_up || now.failures > failures;
            let deciding = std::pin::pin!(listening.wait_for(is_decided));
            match select(deciding, store.context.sleep_until(give_up)).await {
                Either::Left((Ok(now), _)) if now.is_up => {}
                Either::Left((Ok(now), _)) => {
                    return Err(now.last_error.clone().unwrap_or_else(|| ERRORS.closed(OP)));
                }
                Either::Left((Err(_), _)) => return Err(ERRORS.closed(OP)),
                Either::Right(_) => return Err(ERRORS.timed_out(OP, Does::Read, store.config.op_timeout)),
            }
        }
        // Connecting has woken it for nothing.
        subscription.wakeup.woken().now_or_never();
        // One that came since has rung in vain.
        if hub.state().is_closed { Err(ERRORS.closed(OP)) } else { Ok(subscription) }
    }

    /// Tells those who join what the task is doing.
    fn tell(&self, change: impl FnOnce(&mut Listening)) {
        let listening = self.state().listening.clone();
        listening.send_modify(change);
    }

    /// Nothing comes in from here on.
    fn down(&self, error: BackendError) {
        self.tell(|now| {
            now.is_up = false;
            now.failures += 1;
            now.last_error = Some(error);
        });
        self.wakeups.wake_all();
    }

    /// Everything comes in from here on; what came before may have been missed.
    fn up(&self) {
        // Rung first: who joins is not to be woken by it.
        self.wakeups.wake_all();
        self.tell(|now| now.is_up = true);
    }

    /// Whether the listener may go: nobody has waited lately. It is gone for whoever joins then.
    fn may_stop(&self, now: BootTime) -> bool {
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
        // Asked before the lock: what this drops may be the store's last handle.
        let now = self.store.upgrade().map_or(BootTime::ZERO, |store| store.now());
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

/// Why a listener stopped attending a connection.
enum End {
    /// Nobody waits any more, or the backend is gone.
    Nobody,
    /// The connection is of no more use.
    Broken(BackendError),
}

/// What ended a listener's sleep.
enum Event {
    Heard(Result<Option<PgNotification>, sqlx::Error>),
    Called(Call),
    Slept,
}

/// Listens as long as somebody waits: one connection after another.
async fn listen(store: Weak<Store>, hub: Arc<Hub>) {
    let (pauses, mut failures) = (Pauses::default(), 0);
    let mut was_lost = false;
    loop {
        let Some(strong) = store.upgrade() else { return };
        if hub.may_stop(strong.now()) {
            return;
        }
        hub.connects.fetch_add(1, Ordering::Relaxed);
        let connected = connect(&strong).await;
        drop(strong);
        let end = match connected {
            Ok((listener, process)) => {
                failures = 0;
                let (sender, mut calls) = mpsc::channel(1);
                hub.state().calls = Some(sender);
                hub.is_crowded.store(false, Ordering::Relaxed);
                hub.up();
                if was_lost {
                    events::reconnected(SCHEME, "the connection that listens");
                }
                let end = attend(&store, &hub, listener, process, &mut calls).await;
                calls.close();
                while let Some(unsent) = calls.recv().await {
                    let _ = unsent.answer.send(None);
                }
                // A try that failed loses none.
                was_lost = matches!(end, End::Broken(_));
                end
            }
            Err(error) => End::Broken(error),
        };
        let End::Broken(error) = end else { continue };
        let Some(strong) = store.upgrade() else { return };
        hub.down(error.without_secret(strong.config.password.as_ref()));
        let until = strong.now() + strong.jittered(pauses.after(failures));
        failures = failures.saturating_add(1);
        let (context, sleep) = (strong.context.clone(), strong.context.sleep_until(until));
        drop(strong);
        sleep.await;
        // Sleeps end at once when the watchdog has stopped: so does this.
        if context.now() < until {
            return hub.close();
        }
    }
}

/// Opens the connection and has it listen. Only a primary tells of releases.
async fn connect(store: &Arc<Store>) -> Result<(PgListener, Process), BackendError> {
    const OP: &str = "waiter";
    first_primary(OP, store, |host| async move {
        let mark = format!("{:016x}", fastrand::u64(..));
        let connected = log_in(&store.config, host, Purpose::Waiting, &mark, |options| async move {
            let pool = PgPoolOptions::new()
                .max_connections(1)
                .acquire_timeout(store.config.connect_timeout)
                .max_lifetime(None)
                .idle_timeout(None)
                .test_before_acquire(false)
                .connect_lazy_with(options);
            PgListener::connect_with(&pool).await
        });
        let mut listener = connected.await.map_err(|e| connecting(OP, false, e))?;
        listener.eager_reconnect(false);
        let process = Session::prove_primary(OP, store, &mut listener, &mark).await?;
        listener.listen(&store.channel).await.map_err(|e| native(OP, Does::Read, e))?;
        Ok((listener, process))
    })
    .await
}

/// Rings bells until the connection is of no more use, or nobody waits.
async fn attend(
    store: &Weak<Store>,
    hub: &Hub,
    mut listener: PgListener,
    process: Process,
    calls: &mut mpsc::Receiver<Call>,
) -> End {
    const OP: &str = "waiter";
    // Kept over the turns: a notification is a sign of life too.
    let mut ping_at = BootTime::ZERO;
    let mut may_see_room = true;
    // A release sends a notification with a ticket, and directly after it a plain one for clients without a queue.
    let mut addressed: Option<String> = None;
    loop {
        let Some(strong) = store.upgrade() else { return End::Nobody };
        let now = strong.now();
        if hub.may_stop(now) {
            return End::Nobody;
        }
        if ping_at == BootTime::ZERO {
            ping_at = now + PING_EVERY;
        }
        if now >= ping_at {
            let ping = if may_see_room { strong.statements.room.query() } else { sqlx::query("SELECT 1") };
            let asked = listener.fetch_all(ping);
            let limit = strong.context.sleep_until(now + strong.config.op_timeout);
            match select(asked, limit).await {
                Either::Left((Ok(rows), _)) => {
                    ping_at = BootTime::ZERO;
                    let is_crowded = strong.is_crowded(&rows, true);
                    if !hub.is_crowded.swap(is_crowded, Ordering::Relaxed) && is_crowded {
                        hub.wakeups.wake_all();
                    }
                }
                // The statistics are hidden from this role.
                Either::Left((Err(e), _)) if may_see_room && spoils(&e) == Spoiled::No => {
                    may_see_room = false
                }
                Either::Left((Err(e), _)) => return End::Broken(native(OP, Does::Read, e)),
                Either::Right(_) => {
                    return End::Broken(ERRORS.timed_out(OP, Does::Read, strong.config.op_timeout));
                }
            }
            continue;
        }
        let (context, time) = (strong.context.clone(), strong.context.sleep_until(ping_at));
        drop(strong);
        let event = {
            let changed = std::pin::pin!(hub.changed.notified());
            let (heard, called) = (std::pin::pin!(listener.try_recv()), std::pin::pin!(calls.recv()));
            match select(select(heard, called), select(changed, time)).await {
                Either::Left((Either::Left((heard, _)), _)) => Event::Heard(heard),
                Either::Left((Either::Right((Some(call), _)), _)) => Event::Called(call),
                Either::Right((Either::Right(_), _)) => Event::Slept,
                // Another listener has taken this one's place.
                Either::Left((Either::Right((None, _)), _)) => return End::Nobody,
                Either::Right((Either::Left(_), _)) => continue,
            }
        };
        match event {
            Event::Heard(Ok(Some(told))) => {
                let (ticket, name) = told.payload().split_once('\n').unwrap_or(("", told.payload()));
                let is_echo = addressed.take().is_some_and(|last| ticket.is_empty() && last == name);
                if !is_echo {
                    hub.wakeups.wake_ticket(name, ticket);
                }
                addressed = (!ticket.is_empty()).then(|| name.to_owned());
                ping_at = BootTime::ZERO;
            }
            Event::Heard(Ok(None)) => {
                let lost = "the connection for notifications was lost; it is made anew";
                return End::Broken(ERRORS.refused(OP, ErrorKind::Unavailable, lost));
            }
            Event::Heard(Err(e)) => return End::Broken(native(OP, Does::Read, e)),
            Event::Called(call) => {
                let Some(strong) = store.upgrade() else { return End::Nobody };
                if let Err(error) = serve(&strong, &mut listener, process, call).await {
                    return End::Broken(error);
                }
            }
            // Sleeps end at once when the watchdog has stopped: so does this.
            Event::Slept if context.now() < ping_at => {
                hub.close();
                return End::Nobody;
            }
            Event::Slept => {}
        }
    }
}

/// Runs a call; sqlx keeps the notifications that arrive meanwhile. An error means that the connection is of no more use.
async fn serve(
    store: &Store,
    listener: &mut PgListener,
    process: Process,
    call: Call,
) -> Result<(), BackendError> {
    let Call { op, does, give_up, query, answer } = call;
    if answer.is_closed() {
        return Ok(());
    }
    store.sent.fetch_add(1, Ordering::Relaxed);
    let (limit, in_flight) = (give_up.since(store.now()), InFlight(Some((&store.abandoned, process))));
    let result = match select(listener.fetch_all(query), store.context.sleep_until(give_up)).await {
        Either::Left((result, _)) => {
            in_flight.answered();
            result.map_err(|e| Failure::of(op, does, e))
        }
        Either::Right(_) => {
            drop(in_flight);
            Err(Failure {
                error: ERRORS.timed_out(op, does, limit),
                spoiled: Spoiled::ThisOne,
                retried: false,
            })
        }
    };
    let broken = result.as_ref().err().filter(|failure| failure.spoiled != Spoiled::No);
    let broken = broken.map(|failure| failure.error.clone());
    let _ = answer.send(Some(result));
    broken.map_or(Ok(()), Err)
}
