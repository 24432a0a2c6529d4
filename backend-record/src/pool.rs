//! Connections. Each request runs as a task on the I/O thread, so a caller that stops polling holds up nobody.

use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{BoxFuture, Either, join_all, select};
use leasehold_core::{BackendContext, BootTime, ErrorKind};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

use crate::error::StoreError;
use crate::store::RecordStore;

pub(crate) type Connection = Box<dyn RecordStore>;
pub(crate) type Reply<'a, T> = BoxFuture<'a, Result<T, StoreError>>;
pub(crate) type Connect = Arc<dyn Fn() -> Reply<'static, Connection> + Send + Sync>;

/// Whether a request may be sent twice.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Does {
    Read,
    /// A read that can wait. Polls get half of the connections, so that they never starve a release.
    Poll,
    Write,
}

pub(crate) struct Pool {
    connect: Connect,
    context: BackendContext,
    slots: Semaphore,
    polls: Semaphore,
    idle: Mutex<Vec<Connection>>,
    /// Set in the pool for renewals, which takes a connection from this one if it cannot open its own.
    lender: Option<Arc<Pool>>,
}

pub(crate) fn closed() -> StoreError {
    StoreError::refused(ErrorKind::Closed, "the store was closed")
}

impl Pool {
    pub(crate) fn new(
        connect: Connect,
        context: BackendContext,
        size: usize,
        lender: Option<Arc<Pool>>,
    ) -> Arc<Self> {
        let (slots, polls) = (Semaphore::new(size), Semaphore::new(size.div_ceil(2)));
        Arc::new(Pool { connect, context, slots, polls, idle: Mutex::default(), lender })
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.slots.is_closed()
    }

    /// Sends one request, and fails at `deadline`.
    pub(crate) async fn send<T: Send + 'static>(
        self: &Arc<Self>,
        does: Does,
        mut deadline: BootTime,
        request: impl for<'a> Fn(&'a mut Connection) -> Reply<'a, T> + Send + Sync + 'static,
    ) -> Result<T, StoreError> {
        let (mut sender, receiver) = oneshot::channel();
        let pool = Arc::clone(self);
        self.context.io().spawn(async move {
            let mut _turn = None;
            if does == Does::Poll {
                let timeout = deadline.since(pool.context.now());
                _turn = pool.polls.acquire().await.ok();
                deadline = pool.context.now() + timeout;
            }
            let mut is_sent = false;
            let running = pool.run(does, &request, &mut sender, &mut is_sent);
            let result = pool.context.timeout_at(deadline, running).await.unwrap_or_else(|| {
                let error = match pool.context.now() < deadline {
                    true => stopped(),
                    false => StoreError::unknown(ErrorKind::Timeout, "the store did not answer in time"),
                };
                if !is_sent {
                    return Err(error.unsent());
                }
                // What dropped this connection silently has probably dropped the others too.
                pool.idle.lock().clear();
                Err(error)
            });
            let _ = sender.send(result);
        });
        receiver.await.unwrap_or_else(|_| Err(stopped()))
    }

    async fn run<T: Send>(
        &self,
        does: Does,
        request: &(impl for<'a> Fn(&'a mut Connection) -> Reply<'a, T> + Sync),
        caller: &mut oneshot::Sender<Result<T, StoreError>>,
        is_sent: &mut bool,
    ) -> Result<T, StoreError> {
        let _slot = self.slots.acquire().await.map_err(|_| closed())?;
        if caller.is_closed() {
            return Err(closed());
        }
        let exchange = pin!(self.exchange(does, request, is_sent));
        if self.lender.is_none() {
            // An abandoned request runs to its end, which saves its connection.
            return exchange.await;
        }
        // The watchdog has given up on this connection, and its next renewal must not wait behind it.
        match select(exchange, pin!(caller.closed())).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => {
                self.idle.lock().clear();
                Err(closed())
            }
        }
    }

    async fn exchange<T: Send>(
        &self,
        does: Does,
        request: &(impl for<'a> Fn(&'a mut Connection) -> Reply<'a, T> + Sync),
        is_sent: &mut bool,
    ) -> Result<T, StoreError> {
        let mut idle = self.idle.lock().pop();
        loop {
            let was_idle = idle.is_some();
            let mut connection = match idle.take() {
                Some(connection) => connection,
                None => self.open().await?,
            };
            *is_sent = true;
            match request(&mut connection).await {
                Err(error) if !error.is_refusal() || error.kind() == ErrorKind::Unavailable => {
                    // The other connections have probably ended too.
                    self.idle.lock().clear();
                    if does == Does::Write || !was_idle {
                        return Err(error);
                    }
                }
                result => {
                    let mut idle = self.idle.lock();
                    if !self.is_closed() {
                        idle.push(connection);
                    }
                    return result;
                }
            }
        }
    }

    async fn open(&self) -> Result<Connection, StoreError> {
        let opened = (self.connect)().await;
        opened.or_else(|error| {
            self.lender.as_ref().and_then(|pool| pool.idle.lock().pop()).ok_or(error.unsent())
        })
    }

    /// Refuses further requests. The future closes the idle connections, and must run on the I/O thread.
    pub(crate) fn close(&self) -> impl Future<Output = Vec<()>> + Send + use<> {
        self.slots.close();
        join_all(std::mem::take(&mut *self.idle.lock()).into_iter().map(RecordStore::close))
    }
}

fn stopped() -> StoreError {
    StoreError::unknown(ErrorKind::Closed, "the backend's watchdog has stopped")
}
