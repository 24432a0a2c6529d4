//! Connections. Each request runs as a task on the I/O thread, so a caller that stops polling holds up nobody.
//!
//! A request's timeout starts when it is sent. Until then it queues as [`leasehold_backend_common::call`] describes.
//! Calls and renewals take turns separately and share the idle connections, so a quiet client has only one.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, Either, join_all, maybe_done, poll_immediate, select};
use leasehold_backend_common::Pace;
use leasehold_backend_common::call::Call;
use leasehold_backend_common::turns::{Priority, Turn, Turns};
use leasehold_core::backend::LatestIncarnation;
use leasehold_core::{BackendContext, BootTime, ErrorKind};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};

use crate::error::StoreError;
use crate::finish::Finisher;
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

impl Lane {
    pub(crate) fn of(priority: Priority) -> Self {
        if priority == Priority::Renewal { Lane::Renewals } else { Lane::Calls }
    }
}

/// A request's turn, and a poll's share of the turns.
type Admission = (Turn, Option<OwnedSemaphorePermit>);
/// When a request's exchange or the current round trip of its login began. `None` while it waits for its turn.
pub(crate) type StartedAt = Arc<Mutex<Option<BootTime>>>;

pub(crate) struct Pool {
    connect: Connect,
    context: BackendContext,
    options: Options,
    pub(crate) finisher: Finisher,
    pub(crate) server: LatestIncarnation,
    /// By [`Lane`].
    turns: [Arc<Turns>; 2],
    /// By [`Lane`].
    paces: [Pace; 2],
    polls: Arc<Semaphore>,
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
    /// Renewals that wait for a connection in use. Calls leave them as many idle ones.
    reserved: usize,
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

/// Counts a renewal in [`State::reserved`].
struct Reserved<'a>(&'a Pool);

impl<'a> Reserved<'a> {
    fn new(pool: &'a Pool) -> Self {
        pool.state.lock().reserved += 1;
        Reserved(pool)
    }
}

impl Drop for Reserved<'_> {
    fn drop(&mut self) {
        self.0.state.lock().reserved -= 1;
    }
}

/// One request, as its caller and its task see it.
struct Request<F> {
    lane: Lane,
    does: Does,
    send: F,
    started_at: StartedAt,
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
            reserved: 0,
            crowded_until: BootTime::ZERO,
            throttled: None,
            stalls: Stalls::NONE,
        };
        Arc::new(Pool {
            connect,
            finisher: Finisher::new(options, &context),
            server: LatestIncarnation::default(),
            paces: [(); 2].map(|()| Pace::new(context.clone(), options.op_timeout)),
            context,
            options: options.clone(),
            turns: [Turns::new(size), Turns::new(size)],
            polls: Arc::new(Semaphore::new(size.div_ceil(2))),
            stragglers: Semaphore::new(size),
            overdue: Semaphore::new(OVERDUE_MAX),
            closing: Semaphore::new(0),
            state: Mutex::new(state),
            returned: Notify::new(),
        })
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closing.is_closed()
    }

    /// Whether the server was recently found near its connection limit.
    pub(crate) fn is_crowded(&self) -> bool {
        self.context.now() < self.state.lock().crowded_until
    }

    /// The connections that calls can take at once.
    pub(crate) fn idle(&self) -> usize {
        let state = self.state.lock();
        state.idle.len().saturating_sub(state.reserved)
    }

    /// Whether a call's request would have to wait for its turn.
    pub(crate) fn is_busy(&self, does: Does) -> bool {
        self.turns[Lane::Calls as usize].free() == 0
            || (does == Does::Poll && self.polls.available_permits() == 0)
    }

    pub(crate) fn note_crowded(&self) {
        self.state.lock().crowded_until = self.context.now() + CROWDED_FOR;
    }

    /// Ends the pause that the store has asked for.
    pub(crate) fn stop_pausing(&self) {
        self.state.lock().throttled = None;
    }

    /// Sends one request of a call that `began` at that time. The client's timeouts around the caller start when it does.
    pub(crate) async fn send<T: Send + 'static>(
        self: &Arc<Self>,
        priority: Priority,
        began: BootTime,
        does: Does,
        send: impl for<'a> Fn(&'a mut Connection) -> Reply<'a, T> + Send + Sync + 'static,
    ) -> Result<T, StoreError> {
        let lane = Lane::of(priority);
        let request = Arc::new(Request {
            lane,
            does,
            send,
            started_at: StartedAt::default(),
            is_sent: AtomicBool::new(false),
        });
        let (mut sender, mut receiver) = oneshot::channel();
        let (admit, mut admitted) = oneshot::channel();
        let mut turn = Box::pin(maybe_done(Arc::clone(self).turn(priority, began, does)));
        let is_queued = poll_immediate(&mut turn).await.is_none();
        let (pool, running) = (Arc::clone(self), Arc::clone(&request));
        self.context.io().spawn(async move {
            select(&mut turn, pin!(sender.closed())).await;
            match turn.as_mut().take_output().flatten() {
                Some(turn) if admit.send(()).is_ok() => pool.run(&running, turn, sender).await,
                _ => drop(sender.send(Err(closed()))),
            }
        });
        let mut result = pin!(maybe_done(poll_fn(|cx| {
            self.context.restart_timeouts(request.started_at.lock().unwrap_or(BootTime::ZERO));
            Pin::new(&mut receiver).poll(cx)
        })));
        // A call sleeps until its result, which saves a thread switch. A renewal must leave the queue when it is sent,
        // because other requests' answers extend its timeout there.
        let dequeued = poll_fn(|cx| match lane {
            Lane::Calls => result.as_mut().poll(cx),
            Lane::Renewals => Pin::new(&mut admitted).poll(cx).map(drop),
        });
        if is_queued && let Err(unserved) = Call::new(self.pace(lane)).queue(priority, dequeued).await {
            // Either the task has its turn by now, or it will never send the request.
            admitted.close();
            admitted.try_recv().map_err(|_| StoreError::unserved(unserved))?;
        }
        result.as_mut().await;
        let result = result.take_output().and_then(Result::ok).unwrap_or_else(|| Err(stopped()));
        result.inspect(|_| self.context.restart_timeouts(self.context.now()))
    }

    /// Sends a request of calls from a task on the I/O thread, which has a [turn](Pool::turn).
    pub(crate) async fn send_in_turn<T: Send + 'static>(
        self: &Arc<Self>,
        does: Does,
        started_at: StartedAt,
        send: impl for<'a> Fn(&'a mut Connection) -> Reply<'a, T> + Send + Sync + 'static,
    ) -> Result<T, StoreError> {
        let request = Request { lane: Lane::Calls, does, send, started_at, is_sent: AtomicBool::new(false) };
        self.exchange(&Arc::new(request)).await
    }

    /// Awaits other tasks' calls, which end by themselves if the store is silent.
    pub(crate) async fn behind_others<F: Future + Send>(
        &self,
        priority: Priority,
        waiting: F,
    ) -> Result<F::Output, StoreError> {
        let call = Call::until(self.pace(Lane::of(priority)), BootTime::MAX);
        call.queue(priority, waiting).await.map_err(StoreError::unserved)
    }

    pub(crate) fn pace(&self, lane: Lane) -> &Pace {
        &self.paces[lane as usize]
    }

    async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        request: &Arc<Request<impl for<'a> Fn(&'a mut Connection) -> Reply<'a, T> + Send + Sync + 'static>>,
        turn: Admission,
        mut caller: oneshot::Sender<Result<T, StoreError>>,
    ) {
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

    /// `None` if the pool is closed.
    pub(crate) async fn turn(
        self: Arc<Self>,
        priority: Priority,
        began: BootTime,
        does: Does,
    ) -> Option<Admission> {
        let poll = if does == Does::Poll { Arc::clone(&self.polls).acquire_owned().await.ok() } else { None };
        Some((self.turns[Lane::of(priority) as usize].take(priority, began).await?, poll))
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
            let mut sending: Sending<T> = self.finisher.guard(start_sending(Arc::clone(request), connection));
            let answer = self.context.timeout_at(deadline, &mut sending).await;
            let Some((connection, result)) = answer else {
                self.doubt_idle();
                if self.options.has_connection_limit {
                    self.outwait(request.does, sent_at, sending);
                }
                return Err(self.timed_out(deadline));
            };
            self.note_server(&connection);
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
            let message = "the store has not answered the last writes, so further ones are paused: check whether it is \
                           waiting for a replica or a disk";
            return Err(StoreError::throttled(message, None));
        }
        Ok(())
    }

    fn note_server(&self, connection: &Connection) {
        let Some(seen) = connection.incarnation() else { return };
        // It saves a copy for each request.
        let is_known = self.server.get().is_some_and(|latest| {
            seen.read.start < latest.read.start
                || (&seen.read, &seen.process, &seen.lineage)
                    == (&latest.read, &latest.process, &latest.lineage)
        });
        if !is_known {
            self.server.set(seen.clone());
        }
    }

    fn note_answer(&self, lane: Lane, does: Does, refusal: Option<&StoreError>) {
        let (now, mut state) = (self.context.now(), self.state.lock());
        if let Some(error) = refusal {
            let until = error.retry_after().map(|pause| now + pause.min(RETRY_AFTER_MAX));
            state.throttled = until.map(|until| (until, error.clone())).or(state.throttled.take());
            return;
        }
        self.pace(lane).served(now);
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
            let _reserved = (shares && lane == Lane::Renewals).then(|| Reserved::new(self));
            let may_return = {
                let mut state = self.state.lock();
                let may_take = lane == Lane::Renewals || state.idle.len() > state.reserved;
                if let Some(connection) = state.idle.pop_if(|_| may_take) {
                    state.in_use += 1;
                    return Ok((connection, InUse(self), true));
                }
                shares && state.in_use + state.idle.len() > 0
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
                    self.pace(lane).served(self.context.now());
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

    /// An answer that a login reports restarts the timeouts of its request, and shows that the store is not silent.
    fn note_login_answer(&self, lane: Lane, started_at: &Mutex<Option<BootTime>>, at: BootTime) {
        let before = *started_at.lock();
        *started_at.lock() = before.max(Some(at));
        self.pace(lane).served(at);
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
        self.turns.iter().for_each(|turns| turns.close());
        self.closing.close();
        join_all(self.take_idle().into_iter().map(RecordStore::close))
    }
}

pub(crate) fn stopped() -> StoreError {
    StoreError::unknown(ErrorKind::Closed, "the backend's watchdog has stopped")
}
