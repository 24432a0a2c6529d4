//! What is needed to open a connection, and what connections learn about the server.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use leasehold_backend_common::{Pace, ServerClock};
use leasehold_core::{BackendContext, BackendError, BootTime};
use tokio::sync::watch;

use crate::PostgresConfig;
use crate::conn::abandoned::Abandoned;
use crate::conn::identity::Identity;
use crate::conn::settings::begin;
use crate::error::ERRORS;
use crate::statements::Statements;

/// Held by whatever keeps a socket open, so that closing the backend can wait for an orderly end.
pub(crate) type InUse = watch::Receiver<()>;

/// Shared by all connections of a backend.
pub(crate) struct Connector {
    pub(crate) config: Arc<PostgresConfig>,
    pub(crate) context: BackendContext,
    pub(crate) statements: Arc<Statements>,
    pub(crate) clock: ServerClock,
    pub(crate) pace: Pace,
    /// How a transaction begins behind a pooler.
    pub(crate) begin: Arc<str>,
    /// None if the recovery delay is off.
    pub(crate) identity: Option<Arc<Identity>>,
    /// Which of the hosts was the primary last.
    pub(super) primary: AtomicUsize,
    pub(crate) abandoned: Abandoned,
    /// Has a receiver for each [`InUse`].
    in_use: watch::Sender<()>,
    is_new: AtomicBool,
    closed: AtomicBool,
}

impl Connector {
    pub(crate) fn new(config: PostgresConfig, context: BackendContext) -> Self {
        Connector {
            statements: Arc::new(Statements::new(&config.namespace, config.mode)),
            clock: ServerClock::default(),
            pace: Pace::new(context.clone(), config.op_timeout),
            begin: begin(&config).into(),
            identity: Identity::new(&config, &context),
            primary: AtomicUsize::new(0),
            abandoned: Abandoned::default(),
            in_use: watch::Sender::new(()),
            is_new: AtomicBool::new(true),
            closed: AtomicBool::new(false),
            config: Arc::new(config),
            context,
        }
    }

    pub(crate) fn now(&self) -> BootTime {
        self.context.now()
    }

    /// Whether the tables were not checked yet. A login then reads their state too.
    pub(crate) fn is_new(&self) -> bool {
        self.is_new.load(Ordering::Relaxed)
    }

    pub(crate) fn tables_checked(&self) {
        self.is_new.store(false, Ordering::Relaxed);
    }

    pub(crate) fn refuse_closed(&self, op: &'static str) -> Result<(), BackendError> {
        if self.closed.load(Ordering::Acquire) { Err(ERRORS.closed(op)) } else { Ok(()) }
    }

    pub(crate) fn in_use(&self) -> InUse {
        self.in_use.subscribe()
    }

    /// Returns when every connection has ended.
    pub(crate) async fn unused(&self) {
        self.in_use.closed().await;
    }

    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
    }
}
