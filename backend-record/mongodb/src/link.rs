//! The client of the driver that the record layer's connections share.
//!
//! It has a socket for each request in flight and one to watch each server. After a failure the layer drops its
//! connections, because they may all be dead. The driver cannot be told to do the same, so later connections get a new link.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use leasehold_record::{Reading, StoreError};
use mongodb::Database;
use parking_lot::Mutex;

use crate::config::{MongodbConfig, Topology};
use crate::error;
use crate::login::Logins;

/// A client of the driver that has reached the primary.
pub(crate) struct Link {
    pub(crate) config: Arc<MongodbConfig>,
    pub(crate) topology: Topology,
    /// The latest reading of the record that every acquire checks after its write.
    pub(crate) meta: Mutex<Option<Reading>>,
    /// `None` once its login is no longer valid.
    database: tokio::sync::Mutex<Option<Arc<Database>>>,
    logins: Arc<Logins>,
    is_retired: AtomicBool,
}

impl Link {
    /// Sends a request, and once more after a new login if the server did not run it for want of a valid one. The driver
    /// opens sockets by itself with the password that it started with, and keeps those whose user has been dropped.
    pub(crate) async fn send<T: Send, F>(
        &self,
        request: impl Fn(Arc<Database>) -> F + Send + Sync,
    ) -> Result<mongodb::error::Result<T>, StoreError>
    where
        F: Future<Output = mongodb::error::Result<T>> + Send,
    {
        let database = self.database().await?;
        let reply = self.logins.patiently(self.logins.patience(), || request(Arc::clone(&database))).await;
        if !reply.as_ref().is_err_and(|error| error::is_stale_login(error, &self.config)) {
            return Ok(reply);
        }
        self.database.lock().await.take_if(|current| Arc::ptr_eq(current, &database));
        Ok(request(self.database().await?).await)
    }

    /// Concurrent requests share one login. If that hangs, their timeouts retire the link.
    async fn database(&self) -> Result<Arc<Database>, StoreError> {
        let mut current = self.database.lock().await;
        if let Some(database) = &*current {
            return Ok(Arc::clone(database));
        }
        let (database, topology) = self.logins.log_in().await?;
        // The request was written for this link's topology.
        if topology != self.topology {
            return Err(error::outdated_link());
        }
        Ok(Arc::clone(current.insert(Arc::new(database))))
    }

    /// Keeps new connections from using it.
    pub(crate) fn retire(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
    }

    /// Ends its sessions on the server.
    pub(crate) async fn close(self) {
        if let Some(database) = self.database.into_inner() {
            database.client().clone().shutdown().immediate(true).await;
        }
    }
}

/// The links of one backend.
pub(crate) struct Links {
    logins: Arc<Logins>,
    current: Mutex<Weak<Link>>,
}

impl Links {
    pub(crate) fn new(logins: Arc<Logins>) -> Self {
        Links { logins, current: Mutex::default() }
    }

    /// The link in use, or a new one. No login waits for another, which may be stuck on a dead socket.
    pub(crate) async fn open(&self) -> Result<Arc<Link>, StoreError> {
        let usable =
            |link: &Weak<Link>| link.upgrade().filter(|link| !link.is_retired.load(Ordering::Relaxed));
        if let Some(link) = usable(&self.current.lock()) {
            return Ok(link);
        }
        let (database, topology) = self.logins.log_in().await?;
        let link = Arc::new(Link {
            config: Arc::clone(&self.logins.config),
            topology,
            meta: Mutex::default(),
            database: Some(Arc::new(database)).into(),
            logins: Arc::clone(&self.logins),
            is_retired: AtomicBool::new(false),
        });
        let mut current = self.current.lock();
        Ok(usable(&current).unwrap_or_else(|| {
            *current = Arc::downgrade(&link);
            link
        }))
    }
}
