//! Connections. Each request runs as a task on the I/O thread, so a caller that stops polling holds up nobody.
//!
//! A request's timeout starts when it is sent. Until then it waits for as long as the requests before it are answered.
//! Calls and renewals take turns separately and share the idle connections, so a quiet client has only one.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, Either, join_all, select};
use leasehold_core::{BackendContext, BootTime, ErrorKind};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, SemaphorePermit, oneshot};

use crate::error::StoreError;
use crate::options::Options;
use crate::stalls::{PAUSE_TIMEOUTS_MAX, Stalls};
use crate::store::RecordStore;

pub(crate) type Connection = Box<dyn RecordStore>;
pub(crate) type Reply<'a, T> = BoxFuture<'a, Result<T, StoreError>>;
pub(crate) type Connect = Arc<dyn Fn() -> Reply<'static, Connection> + Send + Sync>;
/// A request under way, which gives its connection back with the result.
type Sending<T> = BoxFuture<'static, (Connection, Result<T, StoreError>)>;

/// How long a client spares the server's connections after a login has found few or none left.
const CROWDED_FOR: Duration = Duration::from_secs(10);
/// A longer `Retry-After` would cost a lease with the default TTL, whatever the store does meanwhile.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(10);
/// The most requests that keep their connection after their timeout. One answer is enough to renew all leases.
const OVERDUE_MAX: usize = 2;

/// Whether a request may be sent twice.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Does {
    Read,
    /// A read that can wait. Polls get half of the turns, so that they never starve a release.
    Poll,
    Write,
}

/// The queue in which a request waits for its turn.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Lane {
    Calls,
    Renewals,
}

pub(crate) struct Pool {
    connect: Connect,
    context: BackendContext,
    options: Options,
    /// By [`Lane`].
    turns: [Semaphore; 2],
    polls: Semaphore,
    /// For renewals that are still running after their caller has left.
    stragglers: Semaphore,
    /// For requests that are still running after their timeout.
    overdue: Semaphore,
    /// Has no permits, and is closed with the pool.
    closing: Semaphore,
    state: Mutex<State>,
    /// Signals that a connection is no longer in use.
    returned: Notify,
}

struct State {
    idle: Vec<Connection>,
    /// Those that were idle when another one failed. They are used only if the server has no room for a new one.
    doubted: Vec<Connection>,
    in_use: usize,
    /// The last success in each [`Lane`].
    answered_at: [BootTime; 2],
    crowded_until: BootTime,
    /// Until when the store wants no requests, and what it said.
    throttled: Option<(BootTime, StoreError)>,
    stalls: Stalls,
}

/// Counts a connection as in use.
struct InUse<'a>(&'a Pool);

impl Drop for InUse<'_> {
    fn drop(&mut self) {
        self.0.state.lock().in_use -= 1;
        self.0.returned.notify_waiters();
    }
}

/// One request, as its caller and its task see it.
struct Request<F> {
    lane: Lane,
    does: Does,
    send: F,
    /// When its exchange or the current round trip of its login began. `None` while it waits for its turn.
    started_at: Mutex<Option<BootTime>>,
    is_sent: AtomicBool,
}

fn start_sending<T: Send + 'static, F>(request: Arc<Request<F>>, mut connection: Connection) -> Sending<T>
where
    F: for<'a> Fn(&'a mut Connection) -> Reply<'a, T> + Send + Sync + 'static,
{
    Box::pin(async move {
        let result = (request.send)(&mut connection).await;
        (connection, result)
    })
}

pub(crate) fn closed() -> StoreError {
    StoreError::refused(ErrorKind::Closed, "the store was closed")
}

impl Pool {
    pub(crate) fn new(connect: Connect, context: BackendContext, options: &Options) -> Arc<Self> {
        let size = options.connections;
        let state = State {
            idle: Vec::new(),
            doubted: Vec::new(),
            in_use: 0,
            answered_at: [BootTime::ZERO; 2],
            crowded_until: BootTime::ZERO,
            throttled: None,
            stalls: Stalls::NONE,
        };
        Arc::new(Pool {
            connect,
            context,
            options: options.clone(),
            turns: [Semaphore::new(size), Semaphore::new(size)],
            polls: Semaphore::new(size.div_ceil(2)),
            stragglers: Semaphore::new(size),
            overdue: Semaphore::new(OVERDUE_MAX),
            closing: Semaphore::new(0),
            state: Mutex::new(state),
            returned: Notify::new(),
        })
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.turns[0].is_closed()
    }

    /// Whether the server was recently found near its connection limit.
    pub(crate) fn is_crowded(&self) -> bool {
        self.context.now() < self.state.lock().crowded_until
    }

    pub(crate) fn note_crowded(&self) {
        self.state.lock().crowded_until = self.context.now() + CROWDED_FOR;
    }

    /// Ends the pause that the store has asked for.
    pub(crate) fn stop_pausing(&self) {
        self.state.lock().throttled = None;
    }

    /// Sends one request. The client's timeouts around the caller start when it does.
    pub(crate) async fn send<T: Send + 'static>(
        self: &Arc<Self>,
        lane: Lane,
        does: Does,
        send: impl for<'a> Fn(&'a mut Connection) -> Reply<'a, T> + Send + Sync + 'static,
    ) -> Result<T, StoreError> {
        let request = Arc::new(Request {
            lane,
            does,
            send,
            started_at: Mutex::new(None),
            is_sent: AtomicBool::new(false),
        });
        let (sender, mut receiver) = oneshot::channel();
        let (pool, running) = (Arc::clone(self), Arc::clone(&request));
        self.context.io().spawn(async move { pool.run(&running, sender).await });
        let result = poll_fn(|cx| {
            let started_at = *request.started_at.lock();
            self.context.restart_timeouts(started_at.unwrap_or_else(|| self.answered_at(lane)));
            Pin::new(&mut receiver).poll(cx)
        });
        let result = result.await.unwrap_or_else(|_| Err(stopped()));
        result.inspect(|_| self.context.restart_timeouts(self.context.now()))
    }

    /// Awaits other tasks' requests. The client's timeouts around the caller restart with each answer in `lane`.
    pub(crate) async fn behind_others<F: Future + Send>(&self, lane: Lane, waiting: F) -> F::Output {
        let mut waiting = pin!(waiting);
        let waited = poll_fn(|cx| {
            self.context.restart_timeouts(self.answered_at(lane));
            waiting.as_mut().poll(cx)
        });
        waited.await
    }

    fn answered_at(&self, lane: Lane) -> BootTime {
        self.state.lock().answered_at[lane as usize]
    }

    async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        request: &Arc<Request<impl for<'a> Fn(&'a mut Connection) -> Reply<'a, T> + Send + Sync + 'static>>,
        mut caller: oneshot::Sender<Result<T, StoreError>>,
    ) {
        let turn = match self.turn(request.lane, request.does).await {
            Ok(_) if caller.is_closed() => return,
            Ok(turn) => turn,
            Err(error) => return drop(caller.send(Err(error))),
        };
        let exchange = pin!(self.exchange(request));
        let unfinished = match select(exchange, pin!(caller.closed())).await {
            Either::Left((result, _)) => Ok(result),
            Either::Right(((), exchange)) => Err(exchange),
        };
        match unfinished {
            Ok(result) => drop(caller.send(result)),
            // An abandoned request runs to its end, which saves its connection.
            Err(exchange) if request.lane == Lane::Calls => drop(exchange.await),
            Err(exchange) => {
                // The watchdog has given up, and its next renewal must not wait behind this one or on a dead connection.
                if request.is_sent.load(Ordering::Relaxed) {
                    self.doubt_idle();
                }
                drop(turn);
                if let Ok(_straggler) = self.stragglers.try_acquire() {
                    drop(exchange.await);
                }
            }
        }
    }

    async fn turn(&self, lane: Lane, does: Does) -> Result<[Option<SemaphorePermit<'_>>; 2], StoreError> {
        let mut taking = pin!(async {
            let poll = if does == Does::Poll { self.polls.acquire().await.ok() } else { None };
            Ok([poll, Some(self.turns[lane as usize].acquire().await.map_err(|_| closed())?)])
        });
        let mut since = self.context.now();
        loop {
            if let Some(turn) = self.context.timeout_at(since + self.options.op_timeout, &mut taking).await {
                return turn;
            }
            if self.answered_at(lane) <= since {
                return Err(self.timed_out(since + self.options.op_timeout).unsent());
            }
            since = self.answered_at(lane);
        }
    }

    async fn exchange<T: Send + 'static>(
        self: &Arc<Self>,
        request: &Arc<Request<impl for<'a> Fn(&'a mut Connection) -> Reply<'a, T> + Send + Sync + 'static>>,
    ) -> Result<T, StoreError> {
        let start = || *request.started_at.lock().insert(self.context.now());
        let mut may_repeat = request.does != Does::Write;
        loop {
            self.check_pause(request.lane, request.does)?;
            start();
            let (connection, _in_use, was_idle) = self.connection(request.lane, &request.started_at).await?;
            request.is_sent.store(true, Ordering::Relaxed);
            let opening =
                if connection.is_connected() { Duration::ZERO } else { self.options.connect_timeout };
            let sent_at = start();
            let deadline = sent_at + opening + self.options.op_timeout;
            let mut sending: Sending<T> = start_sending(Arc::clone(request), connection);
            let answer = self.context.timeout_at(deadline, &mut sending).await;
            let Some((connection, result)) = answer else {
                self.doubt_idle();
                if self.options.has_connection_limit {
                    self.outwait(request.does, sent_at, sending);
                }
                return Err(self.timed_out(deadline));
            };
            may_repeat &= was_idle;
            if result.as_ref().is_err_and(StoreError::ends_connection) {
                self.doubt_idle();
                if std::mem::take(&mut may_repeat) {
                    continue;
                }
                return result;
            }
            self.note_answer(request.lane, request.does, result.as_ref().err());
            self.keep(connection);
            return result;
        }
    }

    /// Fails if the store has asked for a pause, or has stopped answering writes. Renewals cannot wait for the latter.
    fn check_pause(&self, lane: Lane, does: Does) -> Result<(), StoreError> {
        let (now, state) = (self.context.now(), self.state.lock());
        if let Some((_, error)) = state.throttled.as_ref().filter(|it| now < it.0) {
            return Err(error.clone());
        }
        if lane == Lane::Calls && does == Does::Write && state.stalls.is_pausing(now, self.options.op_timeout)
        {
            let message = "the store has not answered the last writes, so this one was not sent: check whether it is \
                           waiting for a replica or a disk";
            return Err(StoreError::throttled(message, None));
        }
        Ok(())
    }

    fn note_answer(&self, lane: Lane, does: Does, refusal: Option<&StoreError>) {
        let (now, mut state) = (self.context.now(), self.state.lock());
        if let Some(error) = refusal {
            let until = error.retry_after().map(|pause| now + pause.min(RETRY_AFTER_MAX));
            state.throttled = until.map(|until| (until, error.clone())).or(state.throttled.take());
            return;
        }
        state.answered_at[lane as usize] = now;
        if does == Does::Write {
            state.stalls = Stalls::NONE;
        }
    }

    /// Makes a connection idle, unless there are enough.
    fn keep(&self, connection: Connection) {
        let (now, mut state) = (self.context.now(), self.state.lock());
        let idle_max = if now < state.crowded_until { 1 } else { self.options.connections * 2 };
        if state.idle.len() < idle_max && !self.is_closed() {
            state.idle.push(connection);
        } else {
            self.say_goodbye(vec![connection]);
        }
    }

    /// After one connection has failed, the others have probably ended too.
    fn doubt_idle(&self) {
        let mut state = self.state.lock();
        let idle = std::mem::take(&mut state.idle);
        if self.options.has_connection_limit {
            state.doubted.extend(idle);
        }
    }

    /// Lets a request run on after its timeout, because a full server would give its connection to another client.
    fn outwait<T: Send + 'static>(self: &Arc<Self>, does: Does, sent_at: BootTime, sending: Sending<T>) {
        if does == Does::Write {
            self.state.lock().stalls.note(sent_at, self.context.now());
        }
        let (pool, limit) = (Arc::clone(self), self.options.op_timeout.saturating_mul(PAUSE_TIMEOUTS_MAX));
        self.context.io().spawn(async move {
            let Ok(_permit) = pool.overdue.try_acquire() else { return };
            let closing = pin!(pool.closing.acquire());
            let answer = pool.context.timeout(limit, select(sending, closing)).await;
            let Some(Either::Left(((connection, result), _))) = answer else { return };
            if does == Does::Write && result.is_ok() {
                pool.state.lock().stalls = Stalls::NONE;
            }
            if !result.as_ref().is_err_and(StoreError::ends_connection) {
                pool.keep(connection);
            }
        });
    }

    /// A connection, and whether it has been idle. Near the server's limit, a request waits for one that is in use.
    async fn connection(
        &self,
        lane: Lane,
        started_at: &Mutex<Option<BootTime>>,
    ) -> Result<(Connection, InUse<'_>, bool), StoreError> {
        // A renewal does not wait behind a call that may hang, unless the server refuses its login.
        let mut shares = lane == Lane::Calls && self.is_crowded();
        let (give_up, mut refusal) = (self.context.now() + self.options.op_timeout, None);
        loop {
            let returned = self.returned.notified();
            let may_return = {
                let mut state = self.state.lock();
                if let Some(connection) = state.idle.pop() {
                    state.in_use += 1;
                    return Ok((connection, InUse(self), true));
                }
                shares && state.in_use > 0
            };
            if may_return && self.context.timeout_at(give_up, returned).await.is_some() {
                continue;
            }
            if let Some(refusal) = refusal {
                return Err(refusal);
            }
            let limit = self.options.connect_timeout.max(self.options.op_timeout);
            let deadline = self.context.now() + limit;
            let on_answer = move |at: BootTime| self.note_login_answer(lane, started_at, at);
            let login = self.context.relay_restarts((self.connect)(), on_answer);
            let opened = self.context.request_timeout(limit, login).await;
            let opened = opened.unwrap_or_else(|| Err(self.timed_out(deadline)));
            let mut state = self.state.lock();
            if opened.as_ref().map_or_else(StoreError::is_connection_limit, |new| new.is_crowded()) {
                state.crowded_until = self.context.now() + CROWDED_FOR;
            }
            match opened {
                Ok(connection) => {
                    state.answered_at[lane as usize] = self.context.now();
                    state.in_use += 1;
                    state.doubted.clear();
                    return Ok((connection, InUse(self), false));
                }
                Err(error) => {
                    if error.is_connection_limit() {
                        let doubted = std::mem::take(&mut state.doubted);
                        state.idle.extend(doubted);
                    }
                    (shares, refusal) = (true, Some(error.of_login()));
                }
            }
        }
    }

    /// An answer that a login reports restarts the timeouts of its request, and of those that wait for their turn.
    fn note_login_answer(&self, lane: Lane, started_at: &Mutex<Option<BootTime>>, at: BootTime) {
        let before = *started_at.lock();
        *started_at.lock() = before.max(Some(at));
        let mut state = self.state.lock();
        state.answered_at[lane as usize] = state.answered_at[lane as usize].max(at);
    }

    /// Sleeps also end early, once the watchdog has stopped.
    fn timed_out(&self, deadline: BootTime) -> StoreError {
        match self.context.now() < deadline {
            true => stopped(),
            false => StoreError::unknown(ErrorKind::Timeout, "the store did not answer in time"),
        }
    }

    /// Closes the idle connections. The next request opens another.
    pub(crate) fn close_idle(&self) {
        self.say_goodbye(self.take_idle());
    }

    /// Also drops the doubted connections, whose goodbye could hang.
    fn take_idle(&self) -> Vec<Connection> {
        let mut state = self.state.lock();
        state.doubted.clear();
        std::mem::take(&mut state.idle)
    }

    fn say_goodbye(&self, connections: Vec<Connection>) {
        let (timer, limit) = (self.context.clone(), self.options.op_timeout);
        let goodbyes = join_all(connections.into_iter().map(RecordStore::close));
        self.context.io().spawn(async move { timer.timeout(limit, goodbyes).await });
    }

    /// Refuses further requests. The future closes the idle connections, and must run on the I/O thread.
    pub(crate) fn close(&self) -> impl Future<Output = Vec<()>> + Send + use<> {
        self.turns.iter().for_each(Semaphore::close);
        self.closing.close();
        join_all(self.take_idle().into_iter().map(RecordStore::close))
    }
}

fn stopped() -> StoreError {
    StoreError::unknown(ErrorKind::Closed, "the backend's watchdog has stopped")
}
