//! A connection and the line of those who want it, first come, first served.
//!
//! A call is a **job** that owns all it needs. Alone, it is driven by its caller, without a detour. When
//! somebody else wants the connection meanwhile, the job is driven by the I/O runtime as well, and the
//! newcomer's job is queued there. So nobody waits for a future that is not polled: a caller that holds one back
//! (in a `select!`, in a queue of clean-ups, on a runtime that is blocked) does not keep the connection from
//! others.
//!
//! SQLite's write lock is not fair: acquires in a row could keep renewals out for long. So a renewal announces
//! itself, and the writer of this process **gives way**: it sends nothing while a renewal is waiting, but not for
//! longer than [`GIVE_WAY_MAX`].
//!
//! A statement that was sent is finished by SQLite's own thread, and what is sent next stands behind it. A job
//! whose caller has gone sends nothing more.

use std::future::{Future, poll_fn};
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use leasehold_core::{BackendContext, BackendError, Effect, ErrorKind};
use parking_lot::Mutex;
use sqlx::sqlite::{SqliteArguments, SqliteConnectOptions, SqliteConnection, SqliteRow};
use sqlx::{ConnectOptions, Connection as _, Sqlite, Transaction};
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{OwnedMutexGuard, oneshot, watch};

use crate::SCHEME;
use crate::conn::driven::Driven;
use crate::conn::file::Compared;
use crate::conn::fork::tracked;
use crate::error::{closed, cut_off, is_broken, opening, refused};
use crate::sys::files::{Identity, Place};

/// A statement with its arguments.
pub(crate) type Query = sqlx::query::Query<'static, Sqlite, SqliteArguments>;

/// Longest time that one statement of the writer waits for renewals.
const GIVE_WAY_MAX: Duration = Duration::from_millis(250);

/// What a line has to do with the renewals of this process.
#[derive(Clone, Debug)]
pub(crate) enum Way {
    /// It is theirs: its jobs are counted here.
    Announced(watch::Sender<usize>),
    /// It writes: its statements wait until none is counted.
    Given(watch::Sender<usize>),
    /// It only reads.
    Free,
}

/// One counted job.
struct Announced(watch::Sender<usize>);

impl Drop for Announced {
    fn drop(&mut self) {
        self.0.send_modify(|n| *n -= 1);
    }
}

impl Way {
    fn announce(&self) -> Option<Announced> {
        match self {
            Way::Announced(count) => {
                count.send_modify(|n| *n += 1);
                Some(Announced(count.clone()))
            }
            Way::Given(_) | Way::Free => None,
        }
    }

    async fn give(&self, context: &BackendContext) {
        if let Way::Given(count) = self
            && *count.borrow() > 0
        {
            context.timeout(GIVE_WAY_MAX, count.subscribe().wait_for(|n| *n == 0)).await;
        }
    }
}

/// Where a connection is, or is to be.
#[derive(Debug)]
enum Slot {
    /// Open.
    Open(SqliteConnection),
    /// Not made yet, or broken: the next job makes it.
    Empty,
    /// The line was closed: no job makes it any more.
    Closed,
}

/// Who drives a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Driver {
    /// Its caller, as long as nobody else wants the connection.
    Caller,
    /// The I/O runtime: for transactions of several statements, which hold the write lock in between.
    Io,
}

/// A connection, and the line of those who wait for it.
pub(crate) struct SerialConnection {
    connection: Arc<tokio::sync::Mutex<Slot>>,
    shared: Arc<JobContext>,
    queue: Mutex<Queue>,
}

/// What the jobs of a line share.
struct JobContext {
    connector: Connector,
    way: Way,
    context: BackendContext,
}

/// How to make the connection anew.
struct Connector {
    options: SqliteConnectOptions,
    /// What must be at the path then.
    expected: (Identity, Place),
}

#[derive(Default)]
struct Queue {
    /// Jobs handed to the I/O runtime that do not have the connection yet.
    waiting: Arc<()>,
    /// The job that its caller drives.
    current: Option<Arc<Driven>>,
}

/// The use of the connection by one job.
pub(crate) struct Checkout {
    slot: OwnedMutexGuard<Slot>,
    caller: Weak<()>,
    line: Arc<JobContext>,
}

impl SerialConnection {
    pub(crate) fn new(
        connection: Option<SqliteConnection>,
        options: &SqliteConnectOptions,
        expected: (Identity, Place),
        way: Way,
        context: BackendContext,
    ) -> Self {
        let connector = Connector { options: options.clone(), expected };
        SerialConnection {
            connection: Arc::new(tokio::sync::Mutex::new(connection.map_or(Slot::Empty, Slot::Open))),
            shared: Arc::new(JobContext { connector, way, context }),
            queue: Mutex::default(),
        }
    }

    /// Runs a job when its turn has come. It begins with [`Checkout::begin`].
    ///
    /// # Errors
    /// The job's; that of making the connection; [`ErrorKind::Closed`] with no effect when the line was closed, of
    /// unknown effect when the I/O runtime ends.
    pub(crate) async fn run<T, W>(
        &self,
        op: &'static str,
        driver: Driver,
        job: impl FnOnce(Checkout) -> W + Send + 'static,
    ) -> Result<T, BackendError>
    where
        T: Send + 'static,
        W: Future<Output = Result<T, BackendError>> + Send + 'static,
    {
        let (answer, mut answered) = oneshot::channel();
        let caller = Arc::new(());
        let work = {
            let (line, caller) = (Arc::clone(&self.shared), Arc::downgrade(&caller));
            let announced = self.shared.way.announce();
            move |slot: OwnedMutexGuard<Slot>| {
                let done = job(Checkout { slot, caller, line });
                // A panic must not be handed to those who only help to drive. No block around the job: that would
                // keep it twice, and every call allocates its future.
                AssertUnwindSafe(done).catch_unwind().map(move |done| {
                    let _announced = announced;
                    if let Ok(done) = done {
                        // Nobody may be waiting any more.
                        let _ = answer.send(done);
                    }
                })
            }
        };
        let (mine, before) = {
            let mut queue = self.queue.lock();
            let is_alone = driver == Driver::Caller && Arc::strong_count(&queue.waiting) == 1;
            match Arc::clone(&self.connection).try_lock_owned() {
                Ok(slot) if is_alone => {
                    let job = Driven::new(work(slot).boxed());
                    queue.current = Some(Arc::clone(&job));
                    (Mine::Drive(job), None)
                }
                // A slot that was taken for nothing goes back here.
                _ => (Mine::Queue(work, Arc::clone(&queue.waiting)), queue.current.take()),
            }
        };
        // Outside the lock: a take-over wakes the caller before, and its waker may run any code.
        let io = self.shared.context.io();
        if let Some(before) = before.and_then(|before| before.take_over(io)) {
            io.spawn(before);
        }
        let mine = match mine {
            Mine::Drive(job) => Some(job),
            Mine::Queue(work, waits) => {
                let connection = Arc::clone(&self.connection);
                io.spawn(async move {
                    let slot = connection.lock_owned().await;
                    drop(waits);
                    work(slot).await;
                });
                None
            }
        };
        if let Some(job) = mine {
            poll_fn(|cx| job.drive(cx)).await;
            match answered.try_recv() {
                Ok(done) => return done,
                Err(TryRecvError::Closed) => return Err(crashed(op)),
                // The I/O runtime drives it now.
                Err(TryRecvError::Empty) => {}
            }
        }
        // Dropped unanswered: the runtime is gone, or the job panicked. It may have sent its statement before.
        answered.await.unwrap_or_else(|_| Err(cut_off(op)))
    }

    /// Ends the connection, after the jobs before. A later job makes it anew.
    pub(crate) async fn disconnect(&self) {
        self.leave(Slot::Empty).await;
    }

    /// Ends the connection, after the jobs before; later jobs are refused.
    pub(crate) async fn close(&self) {
        self.leave(Slot::Closed).await;
    }

    async fn leave(&self, left: Slot) {
        let before = self.queue.lock().current.take();
        if let Some(before) = before.and_then(|before| before.take_over(self.shared.context.io())) {
            before.await;
        }
        let slot = {
            let mut slot = self.connection.lock().await;
            // Closed is closed.
            let left = if matches!(*slot, Slot::Closed) { Slot::Closed } else { left };
            std::mem::replace(&mut *slot, left)
        };
        if let Slot::Open(connection) = slot {
            // It has no transaction open, and what it committed is in the log.
            let _ = connection.close().await;
        }
    }
}

/// What becomes of a new job.
enum Mine<W> {
    /// Its caller drives it.
    Drive(Arc<Driven>),
    /// It stands in line on the I/O runtime.
    Queue(W, Arc<()>),
}

fn crashed(op: &'static str) -> BackendError {
    let message = "the call ended without a result: retry";
    BackendError::new(ErrorKind::Other, Effect::Unknown, SCHEME, op, message)
}

impl Connector {
    async fn connect(&self, op: &'static str) -> Result<SqliteConnection, BackendError> {
        let made = tracked(op, &self.options)?.connect().await.map_err(|e| opening(op, e))?;
        let (identity, place) = &self.expected;
        if let Compared::Changed(what) = identity.compare(place, op)? {
            return Err(refused(op, ErrorKind::Unavailable, format!("{what}: retry")));
        }
        Ok(made)
    }
}

impl Checkout {
    /// Makes sure of the connection, and of somebody who waits for the job.
    ///
    /// # Errors
    /// That of making the connection; [`ErrorKind::Closed`] once the line was closed. Nothing was sent.
    pub(crate) async fn begin(&mut self, op: &'static str) -> Result<(), BackendError> {
        match &*self.slot {
            Slot::Open(_) => {}
            // Boxed, as every rare way is: what is seldom awaited must not make each call's future large.
            Slot::Empty => *self.slot = Slot::Open(self.line.connector.connect(op).boxed().await?),
            // A call that was under way while the store was closed opens nothing again.
            Slot::Closed => return Err(closed(op)),
        }
        self.refuse_abandoned(op)
    }

    /// Sends one statement and takes all its rows: only then is it known whether it was committed.
    pub(crate) async fn once(
        &mut self,
        count: &AtomicU64,
        query: Query,
    ) -> Result<Vec<SqliteRow>, sqlx::Error> {
        self.line.way.give(&self.line.context).await;
        let connection = self.connection()?;
        count.fetch_add(1, Ordering::Relaxed);
        let answer = query.fetch_all(connection).await;
        self.keep_or_drop(answer)
    }

    /// Sends one statement that returns no rows; how many it changed. A row would wake the caller once
    /// more, in the middle of the commit.
    pub(crate) async fn change(&mut self, count: &AtomicU64, query: Query) -> Result<u64, sqlx::Error> {
        self.line.way.give(&self.line.context).await;
        let connection = self.connection()?;
        count.fetch_add(1, Ordering::Relaxed);
        let answer = query.execute(connection).await;
        self.keep_or_drop(answer).map(|done| done.rows_affected())
    }

    /// Takes the write lock. Only a job that [`Driver::Io`] drives may hold it.
    pub(crate) async fn transaction(&mut self) -> Result<Transaction<'_, Sqlite>, sqlx::Error> {
        self.line.way.give(&self.line.context).await;
        self.connection()?.begin_with("BEGIN IMMEDIATE").await
    }

    /// A broken connection is of no more use.
    pub(crate) fn keep_or_drop<T>(&mut self, answer: Result<T, sqlx::Error>) -> Result<T, sqlx::Error> {
        if answer.as_ref().is_err_and(is_broken) {
            *self.slot = Slot::Empty;
        }
        answer
    }

    /// The connection itself, for a transaction.
    pub(crate) fn connection(&mut self) -> Result<&mut SqliteConnection, sqlx::Error> {
        match &mut *self.slot {
            Slot::Open(connection) => Ok(connection),
            Slot::Empty | Slot::Closed => Err(sqlx::Error::WorkerCrashed),
        }
    }

    /// Fails when nobody waits for the job any more: then it sends nothing more.
    pub(crate) fn refuse_abandoned(&self, op: &'static str) -> Result<(), BackendError> {
        if self.caller.strong_count() > 0 {
            return Ok(());
        }
        // why: nothing was sent, or what was sent was refused.
        Err(refused(op, ErrorKind::Other, "the caller stopped waiting for the call"))
    }
}
