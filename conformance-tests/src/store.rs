//! A harness made of a function that connects, for stores that need no more.

use std::fmt;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{BackendContext, BackendError, LeaseBackend, async_trait};

use crate::endurance::{NoControl, ServerControl};
use crate::harness::{CASES_AT_ONCE, NOT_ISOLATED};
use crate::lossy_server::NO_LOSSY_SERVER;
use crate::replica_set::NO_REPLICA_SET;
use crate::trouble::NO_TROUBLED_SERVER;
use crate::{
    Gate, Gated, Harness, LossyServer, OverTcp, ReplicaSet, StartLossyServer, StartReplicaSet,
    StartTroubledServer, Trouble, TroubledServer,
};

type Connecting = Pin<Box<dyn Future<Output = Result<Arc<dyn LeaseBackend>, BackendError>> + Send>>;
type Connect = Box<dyn Fn(BackendContext) -> Connecting + Send + Sync>;

/// A harness built from a connect function. To inject faults into a store, implement [`Harness`] directly.
///
/// ```
/// use leasehold_conformance::Store;
/// use leasehold_core::MemoryBackend;
///
/// let store = Store::new("mine", |context| async { Ok(MemoryBackend::new(context)) });
/// # use leasehold_conformance::Harness;
/// # assert_eq!(store.name(), "mine");
/// ```
pub struct Store {
    name: &'static str,
    connect: Connect,
    on_context_clock: bool,
    shared: bool,
    over_tcp: Result<AtAddress, &'static str>,
    gated: Option<ThroughGate>,
    spans_hosts: bool,
    isolated: Option<Isolate>,
    replica_set: Option<Box<dyn Fn() -> StartReplicaSet + Send + Sync>>,
    lossy_server: Option<Box<dyn Fn() -> StartLossyServer + Send + Sync>>,
    troubled_servers: Vec<(Trouble, StartTroubled)>,
    cases_at_once: usize,
    case_limit: Option<Duration>,
    runs_endurance: bool,
    control: Box<dyn ServerControl>,
}

type StartTroubled = Box<dyn Fn() -> StartTroubledServer + Send + Sync>;
type Isolate = Box<dyn Fn(&str) -> Store + Send + Sync>;

/// How to connect through a gate.
struct ThroughGate(Box<dyn Fn(BackendContext, Gate) -> Connecting + Send + Sync>);

#[async_trait]
impl Gated for ThroughGate {
    async fn connect_gated(
        &self,
        context: BackendContext,
        gate: Gate,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        (self.0)(context, gate).await
    }
}

type ConnectAt = Box<dyn Fn(BackendContext, SocketAddr) -> Connecting + Send + Sync>;

/// A server, and how to reach it at another address.
struct AtAddress {
    server: SocketAddr,
    connect: ConnectAt,
    leases_outlive_connections: bool,
    calls_are_one_request: bool,
    reconnects_with_backoff: bool,
}

#[async_trait]
impl OverTcp for AtAddress {
    fn server(&self) -> SocketAddr {
        self.server
    }

    async fn connect_at(
        &self,
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        (self.connect)(context, addr).await
    }

    fn leases_outlive_connections(&self) -> bool {
        self.leases_outlive_connections
    }

    fn calls_are_one_request(&self) -> bool {
        self.calls_are_one_request
    }

    fn reconnects_with_backoff(&self) -> bool {
        self.reconnects_with_backoff
    }
}

impl Store {
    /// Creates a harness. Each call of `connect` must return a new client of the same store.
    pub fn new<C, F, B>(name: &'static str, connect: C) -> Self
    where
        C: Fn(BackendContext) -> F + Send + Sync + 'static,
        F: Future<Output = Result<B, BackendError>> + Send + 'static,
        B: LeaseBackend,
    {
        Self::of_any(name, move |context| {
            let connecting = connect(context);
            async { Ok(Arc::new(connecting.await?) as Arc<dyn LeaseBackend>) }
        })
    }

    /// As [`Store::new`], for a function that returns a `dyn` backend.
    pub fn of_any<C, F>(name: &'static str, connect: C) -> Self
    where
        C: Fn(BackendContext) -> F + Send + Sync + 'static,
        F: Future<Output = Result<Arc<dyn LeaseBackend>, BackendError>> + Send + 'static,
    {
        let connect: Connect = Box::new(move |context| Box::pin(connect(context)));
        let over_tcp = Err("the harness does not say how to reach the store at another address");
        Store {
            name,
            connect,
            on_context_clock: false,
            shared: false,
            over_tcp,
            gated: None,
            spans_hosts: false,
            isolated: None,
            replica_set: None,
            lossy_server: None,
            troubled_servers: Vec::new(),
            cases_at_once: CASES_AT_ONCE,
            case_limit: None,
            runs_endurance: false,
            control: Box::new(NoControl),
        }
    }

    /// Declares that the server listens at `server`, and that `connect` reaches it through any given address.
    /// See [`Harness::over_tcp`].
    #[must_use]
    pub fn over_tcp<C, F>(mut self, server: SocketAddr, connect: C) -> Self
    where
        C: Fn(BackendContext, SocketAddr) -> F + Send + Sync + 'static,
        F: Future<Output = Result<Arc<dyn LeaseBackend>, BackendError>> + Send + 'static,
    {
        let connect: ConnectAt = Box::new(move |context, addr| Box::pin(connect(context, addr)));
        self.over_tcp = Ok(AtAddress {
            server,
            connect,
            leases_outlive_connections: true,
            calls_are_one_request: true,
            reconnects_with_backoff: false,
        });
        self
    }

    /// After [`Store::over_tcp`], declares that a lease ends with the connection that acquired it. See
    /// [`OverTcp::leases_outlive_connections`].
    #[must_use]
    pub fn ending_with_connections(mut self) -> Self {
        if let Ok(at) = &mut self.over_tcp {
            at.leases_outlive_connections = false;
        }
        self
    }

    /// After [`Store::over_tcp`], declares that each call takes several requests. See
    /// [`OverTcp::calls_are_one_request`].
    #[must_use]
    pub fn in_several_requests(mut self) -> Self {
        if let Ok(at) = &mut self.over_tcp {
            at.calls_are_one_request = false;
        }
        self
    }

    /// After [`Store::over_tcp`], declares that the client reconnects with backoff. See
    /// [`OverTcp::reconnects_with_backoff`].
    #[must_use]
    pub fn reconnecting_with_backoff(mut self) -> Self {
        if let Ok(at) = &mut self.over_tcp {
            at.reconnects_with_backoff = true;
        }
        self
    }

    /// Sets the reason why the server cannot be reached through a proxy.
    #[must_use]
    pub fn without_a_link(mut self, why: &'static str) -> Self {
        self.over_tcp = Err(why);
        self
    }

    /// Declares how to connect a client that the suite can stall without a proxy. See [`Harness::gated`].
    #[must_use]
    pub fn through_gate<C, F>(mut self, connect: C) -> Self
    where
        C: Fn(BackendContext, Gate) -> F + Send + Sync + 'static,
        F: Future<Output = Result<Arc<dyn LeaseBackend>, BackendError>> + Send + 'static,
    {
        self.gated = Some(ThroughGate(Box::new(move |context, gate| Box::pin(connect(context, gate)))));
        self
    }

    /// Declares that clients can be on different hosts, which [`Store::over_tcp`] implies. See
    /// [`Harness::spans_hosts`].
    #[must_use]
    pub fn across_hosts(mut self) -> Self {
        self.spans_hosts = true;
        self
    }

    /// Declares how to get a harness for a new namespace with the given name. See [`Harness::isolated`].
    ///
    /// ```
    /// use leasehold_conformance::Store;
    /// # async fn connect(_: String, context: leasehold_core::BackendContext)
    /// # -> Result<leasehold_core::MemoryBackend, leasehold_core::BackendError> {
    /// #     Ok(leasehold_core::MemoryBackend::new(context))
    /// # }
    ///
    /// fn in_namespace(namespace: &str) -> Store {
    ///     let namespace = namespace.to_owned();
    ///     Store::new("mine", move |context| connect(namespace.clone(), context))
    /// }
    ///
    /// let store = in_namespace("conformance").isolating(in_namespace);
    /// ```
    #[must_use]
    pub fn isolating(mut self, in_namespace: impl Fn(&str) -> Store + Send + Sync + 'static) -> Self {
        self.isolated = Some(Box::new(in_namespace));
        self
    }

    /// Declares how to start new servers for the failover case. See [`Harness::replica_set`].
    #[must_use]
    pub fn with_replica_set<C, F, R>(mut self, start: C) -> Self
    where
        C: Fn() -> F + Send + Sync + 'static,
        F: Future<Output = Result<R, String>> + Send + 'static,
        R: ReplicaSet,
    {
        let start = Arc::new(start);
        self.replica_set = Some(Box::new(move || {
            let start = Arc::clone(&start);
            Box::pin(async move { Ok(Box::new(start().await?) as Box<dyn ReplicaSet>) })
        }));
        self
    }

    /// Declares how to start a new server for the recovery case. See [`Harness::lossy_server`].
    #[must_use]
    pub fn with_lossy_server<C, F, S>(mut self, start: C) -> Self
    where
        C: Fn() -> F + Send + Sync + 'static,
        F: Future<Output = Result<S, String>> + Send + 'static,
        S: LossyServer,
    {
        let start = Arc::new(start);
        self.lossy_server = Some(Box::new(move || {
            let start = Arc::clone(&start);
            Box::pin(async move { Ok(Box::new(start().await?) as Box<dyn LossyServer>) })
        }));
        self
    }

    /// Declares how to start a server that can be put into `trouble`. Call it once for each. See [`Harness::troubled_server`].
    #[must_use]
    pub fn with_troubled_server<C, F, S>(mut self, trouble: Trouble, start: C) -> Self
    where
        C: Fn() -> F + Send + Sync + 'static,
        F: Future<Output = Result<S, String>> + Send + 'static,
        S: TroubledServer,
    {
        let start = Arc::new(start);
        let start: StartTroubled = Box::new(move || {
            let start = Arc::clone(&start);
            Box::pin(async move { Ok(Box::new(start().await?) as Box<dyn TroubledServer>) })
        });
        self.troubled_servers.push((trouble, start));
        self
    }

    /// Sets how many cases run concurrently. See [`Harness::cases_at_once`].
    #[must_use]
    pub fn with_cases_at_once(mut self, cases: usize) -> Self {
        self.cases_at_once = cases;
        self
    }

    /// Sets the timeout of an ordinary case. See [`Harness::case_limit`].
    #[must_use]
    pub fn with_case_limit(mut self, limit: Duration) -> Self {
        self.case_limit = Some(limit);
        self
    }

    /// Selects the endurance group instead of the ordinary cases. See [`Harness::runs_endurance`].
    #[must_use]
    pub fn endurance(mut self) -> Self {
        self.runs_endurance = true;
        self
    }

    /// Sets the hooks of the endurance group. The stores of [`Store::isolating`] need them too.
    #[must_use]
    pub fn controlled_by(mut self, control: impl ServerControl + 'static) -> Self {
        self.control = Box::new(control);
        self
    }

    /// Declares that all expiry follows the context's clock. See [`Harness::on_context_clock`].
    #[must_use]
    pub fn on_context_clock(mut self) -> Self {
        self.on_context_clock = true;
        self
    }

    /// Declares that other clients use the store too. See [`Harness::is_shared`].
    #[must_use]
    pub fn shared(mut self) -> Self {
        self.shared = true;
        self
    }
}

#[async_trait]
impl Harness for Store {
    fn name(&self) -> &'static str {
        self.name
    }

    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        (self.connect)(context).await
    }

    fn on_context_clock(&self) -> bool {
        self.on_context_clock
    }

    fn is_shared(&self) -> bool {
        self.shared
    }

    fn over_tcp(&self) -> Result<&dyn OverTcp, &'static str> {
        self.over_tcp.as_ref().map(|at| at as &dyn OverTcp).map_err(|why| *why)
    }

    fn gated(&self) -> Result<&dyn Gated, &'static str> {
        self.gated.as_ref().map(|gated| gated as &dyn Gated).ok_or("the harness has no gate")
    }

    fn spans_hosts(&self) -> bool {
        !self.on_context_clock && (self.spans_hosts || self.over_tcp.is_ok())
    }

    fn isolated(&self, namespace: &str) -> Result<Box<dyn Harness>, &'static str> {
        Ok(Box::new(self.isolated.as_ref().ok_or(NOT_ISOLATED)?(namespace)))
    }

    fn replica_set(&self) -> Result<StartReplicaSet, &'static str> {
        self.replica_set.as_ref().map(|start| start()).ok_or(NO_REPLICA_SET)
    }

    fn lossy_server(&self) -> Result<StartLossyServer, &'static str> {
        self.lossy_server.as_ref().map(|start| start()).ok_or(NO_LOSSY_SERVER)
    }

    fn troubled_server(&self, trouble: Trouble) -> Result<StartTroubledServer, &'static str> {
        let found = self.troubled_servers.iter().rfind(|(offered, _)| *offered == trouble);
        found.map(|(_, start)| start()).ok_or(NO_TROUBLED_SERVER)
    }

    fn cases_at_once(&self) -> usize {
        self.cases_at_once
    }

    fn case_limit(&self) -> Option<Duration> {
        self.case_limit
    }

    fn runs_endurance(&self) -> bool {
        self.runs_endurance
    }

    fn control(&self) -> &dyn ServerControl {
        &*self.control
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("name", &self.name).finish_non_exhaustive()
    }
}
