//! A small connection pool that discards a connection whose statement failed or was cancelled.

use std::sync::{Mutex, MutexGuard, PoisonError};

use sqlx::postgres::{PgArguments, PgConnectOptions, PgConnection, PgRow};
use sqlx::{ConnectOptions as _, Executor as _, Postgres};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::Bug;
use crate::error::Error;

pub(crate) type Query = sqlx::query::Query<'static, Postgres, PgArguments>;

pub(crate) struct Pool {
    options: PgConnectOptions,
    /// Sockets belong to this runtime, so that they outlive the caller's.
    io: Handle,
    permits: Semaphore,
    idle: Mutex<Vec<PgConnection>>,
    reuses_broken: bool,
}

impl Pool {
    pub(crate) fn new(options: PgConnectOptions, io: Handle, size: usize, bugs: &[Bug]) -> Self {
        let reuses_broken = bugs.contains(&Bug::BrokenConnectionReused);
        Pool { options, io, permits: Semaphore::new(size), idle: Mutex::default(), reuses_broken }
    }

    fn idle(&self) -> MutexGuard<'_, Vec<PgConnection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) async fn get(&self) -> Result<Connection<'_>, Error> {
        let permit = self.permits.acquire().await.map_err(|_| Error::Closed)?;
        let idle = self.idle().pop();
        let connection = match idle {
            Some(connection) => connection,
            None => {
                let options = self.options.clone();
                let opened = self.io.spawn(async move { options.connect().await }).await;
                opened.map_err(|_| Error::Closed)?.map_err(Error::Connect)?
            }
        };
        Ok(Connection { pool: self, ready: Some(connection), in_transaction: false, _permit: permit })
    }

    /// Runs one statement on any connection.
    pub(crate) async fn fetch(&self, query: Query) -> Result<Vec<PgRow>, Error> {
        self.get().await?.fetch(query).await
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.permits.is_closed()
    }

    pub(crate) fn close(&self) {
        self.permits.close();
        self.idle().clear();
    }
}

/// A borrowed connection.
pub(crate) struct Connection<'a> {
    pool: &'a Pool,
    /// Empty while a statement runs, so that dropping its future closes the connection.
    ready: Option<PgConnection>,
    in_transaction: bool,
    _permit: SemaphorePermit<'a>,
}

impl Connection<'_> {
    pub(crate) async fn fetch(&mut self, query: Query) -> Result<Vec<PgRow>, Error> {
        let mut connection = self.ready.take().ok_or(sqlx::Error::PoolClosed)?;
        let rows = connection.fetch_all(query).await;
        if rows.is_ok() || self.pool.reuses_broken {
            self.ready = Some(connection);
        } else {
            // What broke this connection has probably broken the others.
            self.pool.idle().clear();
        }
        Ok(rows?)
    }

    pub(crate) async fn begin(&mut self) -> Result<(), Error> {
        self.in_transaction = true;
        self.fetch(sqlx::query("BEGIN")).await.map(drop)
    }

    /// Commits the open transaction, if there is one.
    pub(crate) async fn commit(&mut self) -> Result<(), Error> {
        if self.in_transaction {
            self.fetch(sqlx::query("COMMIT")).await?;
            self.in_transaction = false;
        }
        Ok(())
    }
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        if !self.in_transaction && !self.pool.is_closed() {
            self.pool.idle().extend(self.ready.take());
        }
    }
}
