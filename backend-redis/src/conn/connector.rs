//! Opens connections to one server, and keeps what they learn about it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use leasehold_backend_common::call::Call;
use leasehold_backend_common::net::Transport;
use leasehold_backend_common::reconnect::{of_attempt, open_on_runtime};
use leasehold_backend_common::{Pace, ServerClock, WithoutSecret as _};
use leasehold_core::{BackendContext, BackendError, BootTime, Wakeups};
use redis::Cmd;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::RedisConfig;
use crate::conn::identity::{Answers, Identity};
use crate::conn::sentinel::Sentinels;
use crate::conn::server::{Generation, Look, Watched};
use crate::conn::wire::Wire;
use crate::error::closed;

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

/// What is needed to open a connection.
pub(crate) struct Connector {
    config: Arc<RedisConfig>,
    pub(crate) context: BackendContext,
    /// To the address of the configuration.
    transport: Transport,
    /// They know where the server is, where that address is theirs.
    pub(crate) sentinels: Option<Sentinels>,
    pub(crate) clock: ServerClock,
    pub(crate) pace: Pace,
    pub(crate) generation: Generation,
    pub(crate) identity: Identity,
    wakeups: Weak<Wakeups>,
    closed: AtomicBool,
}

impl Connector {
    /// Reads certificates and keys. Connections that can subscribe pass their messages to `wakeups`.
    pub(crate) fn new(
        config: Arc<RedisConfig>,
        context: BackendContext,
        wakeups: Weak<Wakeups>,
    ) -> Result<Self, BackendError> {
        Ok(Connector {
            transport: config.transport(&context)?,
            sentinels: Sentinels::of(&config)?,
            clock: ServerClock::default(),
            pace: Pace::new(context.clone(), config.op_timeout),
            generation: Generation::default(),
            identity: Identity::new(Arc::clone(&config)),
            closed: AtomicBool::new(false),
            wakeups,
            config,
            context,
        })
    }

    pub(crate) fn now(&self) -> BootTime {
        self.context.now()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    pub(crate) fn refuse_closed(&self, op: &'static str) -> Result<(), BackendError> {
        if self.is_closed() { Err(closed(op)) } else { Ok(()) }
    }

    /// Refuses further connections, and stops asking the Sentinels.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        if let Some(sentinels) = &self.sentinels {
            sentinels.close();
        }
    }

    /// The way to the server: where Sentinels watch it, to the primary of this moment.
    pub(crate) async fn way(&self, op: &'static str) -> Result<(Transport, Watched), BackendError> {
        let way = match &self.sentinels {
            None => Ok((self.transport.clone(), Watched::default())),
            Some(sentinels) => sentinels.way(op, &self.config, &self.context).await,
        };
        way.without_secret(self.config.password.as_ref()).map_err(of_attempt)
    }

    /// Opens a connection on the runtime where it is driven: the caller's for calls, the I/O thread's for renewals
    /// and for callers without a runtime.
    pub(crate) async fn open(
        self: &Arc<Self>,
        op: &'static str,
        purpose: Purpose,
    ) -> Result<Wire, BackendError> {
        let allow_eviction = self.config.allow_eviction;
        let look = match purpose {
            Purpose::Renewals => Look::Renewals,
            _ => Look::Later { allow_eviction },
        };
        self.open_looking(op, purpose, look).await
    }

    /// As [`Connector::open`], with another look at the server.
    pub(crate) async fn open_looking(
        self: &Arc<Self>,
        op: &'static str,
        purpose: Purpose,
        look: Look,
    ) -> Result<Wire, BackendError> {
        let limit = self.now() + self.config.connect_timeout;
        let open = |runtime| self.open_on(runtime, op, purpose, look, limit);
        let opened = open_on_runtime(&self.context, purpose == Purpose::Calls, open).await;
        opened.ok_or_else(|| closed(op))?.without_secret(self.config.password.as_ref()).map_err(of_attempt)
    }

    /// [`Wire::open`] within `connect_timeout`.
    pub(crate) async fn dial(
        &self,
        op: &'static str,
        way: &Transport,
        config: &RedisConfig,
        look: Look,
        questions: &[Cmd],
        wakeups: Option<Weak<Wakeups>>,
    ) -> Result<(Wire, Answers), BackendError> {
        let call = Call::within(&self.pace, config.connect_timeout);
        let opening = Box::pin(Wire::open(op, way, config, look, questions, &self.context, wakeups));
        match call.handshake(opening).await {
            Some(opened) => opened.inspect(|(_, told)| {
                if let Some(us) = told.clock_us {
                    self.clock.learn(us, told.read.end);
                }
            }),
            // Sleeps end at once when the watchdog has stopped.
            None if self.now() < call.first_deadline() => Err(closed(op)),
            None => Err(way.trouble(op, std::io::ErrorKind::TimedOut.into())),
        }
    }

    /// None if the task panicked.
    async fn open_on(
        self: &Arc<Self>,
        runtime: Handle,
        op: &'static str,
        purpose: Purpose,
        look: Look,
        limit: BootTime,
    ) -> Option<Result<Wire, BackendError>> {
        let conn = Arc::clone(self);
        let opening = async move {
            let (way, watched) = conn.way(op).await?;
            let subscribes = purpose == Purpose::Renewals && !conn.config.forbids_resp3;
            let wakeups = subscribes.then(|| Weak::clone(&conn.wakeups));
            let asked = conn.identity.questions();
            let (mut wire, told) = conn.dial(op, &way, &conn.config, look, &asked.commands, wakeups).await?;
            if let Some(node) = conn.config.node.as_ref().filter(|node| !node.fallbacks.is_empty()) {
                node.members(op, &wire, &way, &conn.config).await?;
            }
            wire.is_synced = conn.identity.learn(&asked, told, &wire.server, &watched);
            wire.watched = watched;
            conn.generation.connected_to(&wire.server.run_id);
            Ok(wire)
        };
        // Dropping the set aborts the task.
        let mut task = JoinSet::new();
        task.spawn_on(opening, &runtime);
        Some(match Call::until(&self.pace, limit).task(task.join_next()).await.ok().flatten() {
            Some(Ok(opened)) => opened,
            Some(Err(e)) if e.is_panic() => return None,
            None if self.now() >= limit => {
                Err(self.transport.trouble(op, std::io::ErrorKind::TimedOut.into()))
            }
            // The runtime has gone; or the watchdog, and its sleeps end at once.
            _ => Err(closed(op)),
        })
    }
}
