//! Which member of the cluster is asked.
//!
//! 1. A backend speaks with one member at a time, over one connection, made and driven on the watchdog's I/O thread: a
//!    user's runtime that is blocked or gone cuts nobody off. The first one is chosen by whoever answers first, so that
//!    clients spread over the members.
//! 2. A connection is used only after its member told its status: which cluster it belongs to, and that it has a leader.
//!    The first one told decides the cluster; any other is refused, then and later.
//! 3. Whoever finds that the member is silent, broken off or without a leader has it left: all others are asked for
//!    their status at once, and the first to answer is the next. Where none does, the same one is connected to anew.
//! 4. Streams stay with the connection that they were opened on. Their readers watch for its end ([`Members::left`]).
//!
//! What can go wrong, and where it is handled:
//! * A frozen member takes connections, and answers nothing: its status is waited for [`PROBE_WITHIN`] at most.
//! * The endpoints belong to two clusters: [`other_cluster`], at connect.
//! * An endpoint is silent at connect: it is queried in the background until it answers ([`Members::verify_later`]).
//! * An endpoint is given to another cluster later: [`Members::check`], with every answer.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use etcd_client::{
    Certificate, Client, ConnectOptions, Identity, KvClient, MemberListResponse, ResponseHeader,
    StatusResponse, TlsOptions,
};
use futures_util::StreamExt;
use futures_util::future::{join, select};
use futures_util::stream::FuturesUnordered;
use leasehold_backend_common::call::Call;
use leasehold_backend_common::task::{AbortOnDrop, slept_until};
use leasehold_backend_common::{Pace, Stamp, WithoutSecret as _};
use leasehold_core::{BackendContext, BackendError, BootTime, ErrorKind, events};
use tokio::sync::watch;

use crate::config::PARAMS;
use crate::conn::runtimes::{Runtimes, Using};
use crate::error::{Does, has_no_leader, is_away, native, other_cluster, stopped, timed_out};
use crate::{Endpoint, EtcdConfig, SCHEME};

/// HTTP/2 pings: what is faster than 5 s makes stock servers close the connection (`too_many_pings`).
const PING_EVERY: Duration = Duration::from_secs(10);
const PING_TIMEOUT: Duration = Duration::from_secs(5);
const _: () = assert!(PING_EVERY.as_secs() > 5);
/// How long a near member may be silent before it is left: see [`Conn::hung_after`].
pub(crate) const HUNG_AFTER: Duration = Duration::from_millis(500);
/// How long another member may take to tell its status before it counts as silent too.
const PROBE_WITHIN: Duration = Duration::from_millis(500);
/// Between two queries of an endpoint whose cluster is not known yet. Each may cost the server a login.
const VERIFY_EVERY: Duration = Duration::from_secs(2);
const OP: &str = "connect";

/// A connection to one member.
pub(crate) struct Conn {
    /// Counts the connections of this backend.
    pub(crate) id: u64,
    /// Driven by the I/O thread.
    pub(crate) client: Client,
    /// Further connections to the same member, each driven by the runtime that calls.
    runtimes: Runtimes,
    /// Which endpoint it leads to.
    at: usize,
    /// The files of its password and certificates, as they were when it was made.
    credentials: Stamp,
    /// When its last answer came, in nanoseconds of the boot clock.
    answered: AtomicU64,
    /// When the first call was sent behind that answer; zero when there was none.
    waiting: AtomicU64,
    /// Its fastest answer, in nanoseconds.
    round_trip: AtomicU64,
}

impl Conn {
    pub(crate) fn round_trip(&self) -> Duration {
        Duration::from_nanos(self.round_trip.load(Ordering::Relaxed))
    }

    /// Notes how long an answer took.
    pub(crate) fn measured(&self, sent: BootTime, now: BootTime) {
        self.round_trip.fetch_min(now.as_nanos().saturating_sub(sent.as_nanos()), Ordering::Relaxed);
    }

    /// How long it may be silent before it is left. A distant member is not a silent one.
    pub(crate) fn hung_after(&self) -> Duration {
        HUNG_AFTER.max(self.round_trip() * 3 / 2)
    }

    /// A call is sent.
    pub(crate) fn asked(&self, now: BootTime) {
        let (now, long) = (now.as_nanos(), HUNG_AFTER.as_nanos() as u64 * 10);
        // What was asked long ago and dropped says nothing any more.
        let begin = |since: u64| (since == 0 || since.saturating_add(long) < now).then_some(now);
        let _ = self.waiting.try_update(Ordering::AcqRel, Ordering::Acquire, begin);
    }

    /// Something came from it.
    pub(crate) fn answered(&self, now: BootTime) {
        self.waiting.store(0, Ordering::Release);
        self.answered.fetch_max(now.as_nanos(), Ordering::AcqRel);
    }

    /// Whether nothing has come from it for [`Conn::hung_after`], as a call saw it that was sent at `sent`; one that was given
    /// up sooner counts together with those before it.
    pub(crate) fn is_silent(&self, sent: BootTime, now: BootTime) -> bool {
        if self.answered.load(Ordering::Acquire) > sent.as_nanos() {
            return false;
        }
        let waiting = self.waiting.load(Ordering::Acquire);
        let waited =
            Duration::from_nanos(if waiting == 0 { 0 } else { now.as_nanos().saturating_sub(waiting) });
        let (own, hung_after) = (now.since(sent), self.hung_after());
        own >= hung_after || (own >= hung_after / 4 && waited >= hung_after)
    }
}

/// All members that are known, and the one that is asked.
pub(crate) struct Members {
    config: EtcdConfig,
    context: BackendContext,
    pub(crate) pace: Arc<Pace>,
    state: watch::Sender<State>,
    made: AtomicU64,
    cluster: OnceLock<u64>,
    /// The raft term of the last answer. Not the highest: terms begin again when the data are lost.
    term: AtomicU64,
    /// An endpoint that was silent at connect and belongs to another cluster, with the id of that cluster.
    foreign: OnceLock<(usize, u64)>,
    /// An endpoint is a gRPC proxy. It is never reset: calls fail over between the endpoints.
    is_proxied: AtomicBool,
}

#[derive(Clone, Default)]
struct State {
    /// None when the backend is closed.
    current: Option<Arc<Conn>>,
    is_searching: bool,
}

impl Members {
    /// Connects to the member that answers first, and looks that all that answer belong to one cluster.
    ///
    /// # Errors
    /// That of the endpoint that tells most, when none answers as it should; that there are two clusters.
    pub(crate) async fn connect(
        config: EtcdConfig,
        context: BackendContext,
        give_up: BootTime,
    ) -> Result<Arc<Self>, BackendError> {
        let members = Arc::new(Members {
            pace: Arc::new(Pace::new(context.clone(), config.op_timeout)),
            config,
            context,
            state: watch::Sender::default(),
            made: AtomicU64::new(0),
            cluster: OnceLock::new(),
            term: AtomicU64::new(0),
            foreign: OnceLock::new(),
            is_proxied: AtomicBool::new(false),
        });
        let all = &members;
        let mut opening: FuturesUnordered<_> = (0..all.len()).map(|at| all.open(at, give_up)).collect();
        let mut first: Option<Arc<Conn>> = None;
        let mut told: Option<Opening> = None;
        let mut unverified: Vec<usize> = (0..all.len()).collect();
        // Each attempt has its own timeout.
        let mut patience = BootTime::MAX;
        // Until all have answered, or those that answer have.
        while let Some(Some(next)) = members.context.timeout_at(patience, opening.next()).await {
            match next {
                Ok(conn) => {
                    unverified.retain(|at| *at != conn.at);
                    if first.is_none() {
                        first = Some(conn);
                        // The others are asked only whether they belong to it.
                        patience = members.context.now() + PROBE_WITHIN;
                    }
                }
                // Two clusters: no patience would help.
                Err(error) if error.is_of_another_cluster => return Err(error.error),
                Err(error) => {
                    if told.as_ref().is_none_or(|old| error.tells() > old.tells()) {
                        told = Some(error);
                    }
                }
            }
        }
        drop(opening);
        match (first, told) {
            (Some(conn), _) => {
                members.state.send_modify(|state| state.current = Some(conn));
                for at in unverified {
                    members.verify_later(at)?;
                }
                Ok(members)
            }
            (None, Some(told)) => Err(told.error),
            (None, None) if members.context.now() < give_up => Err(stopped(OP, Does::Read)),
            (None, None) => Err(timed_out(OP, Does::Read, members.config.connect_timeout)),
        }
    }

    /// Queries an endpoint in the background until it names its cluster, or the backend is closed or dropped.
    fn verify_later(self: &Arc<Self>, at: usize) -> Result<(), BackendError> {
        let (url, options) = target(&self.config, at)?;
        let (members, context, limit) =
            (Arc::downgrade(self), self.context.clone(), self.config.connect_timeout);
        let verifying = async move {
            let status = loop {
                let next = context.now() + VERIFY_EVERY;
                if let Some(Ok((_, status, _))) =
                    context.timeout(limit, dial(url.clone(), options.clone())).await
                {
                    break status;
                }
                if !slept_until(&context, next).await {
                    return;
                }
            };
            if let Some(members) = members.upgrade()
                && let Err((_, other)) = members.check(status.header())
            {
                members.foreign.get_or_init(|| (at, other));
            }
        };
        let mut state = self.state.subscribe();
        drop(self.context.io().spawn(async move {
            select(pin!(state.wait_for(|state| state.current.is_none())), pin!(verifying)).await;
        }));
        Ok(())
    }

    /// Fails once the endpoints are known to span two clusters: another client with the same endpoints may be using the
    /// other one, so no lease here is exclusive.
    pub(crate) fn refuse_two_clusters(&self, op: &'static str) -> Result<(), BackendError> {
        let (Some((at, other)), Some(known)) = (self.foreign.get(), self.cluster.get()) else {
            return Ok(());
        };
        Err(other_cluster(op, Does::Read, *known, *other, Some(&self.config.endpoints[*at].authority())))
    }

    fn len(&self) -> usize {
        self.config.endpoints.len()
    }

    /// Whether there is somebody else to be asked.
    pub(crate) fn are_several(&self) -> bool {
        self.len() > 1
    }

    /// Whether a connection of this backend has led to a gRPC proxy.
    pub(crate) fn is_proxied(&self) -> bool {
        self.is_proxied.load(Ordering::Acquire)
    }

    fn credentials(&self) -> Stamp {
        Stamp::of(&self.config.tls, self.config.password.as_ref())
    }

    /// Whether password or certificates were rotated since `conn` was made. Its client would retry with the old ones for ever.
    pub(crate) fn is_outdated(&self, conn: &Conn) -> bool {
        conn.credentials != self.credentials()
    }

    /// Connections that were made so far.
    pub(crate) fn made(&self) -> u64 {
        self.made.load(Ordering::Relaxed)
    }

    /// The connection that is used now; none after [`Members::close`].
    pub(crate) fn current(&self) -> Option<Arc<Conn>> {
        self.state.borrow().current.clone()
    }

    /// The connection to the same member that the runtime polling this drives, where it has one.
    pub(crate) fn own<'a>(&self, conn: &'a Conn) -> Option<(KvClient, Using<'a>)> {
        conn.runtimes.kv(|| {
            self.made.fetch_add(1, Ordering::Relaxed);
            connect_again(self.config.clone(), conn.at, self.cluster.get().copied())
        })
    }

    /// Where the member listens that is asked now.
    pub(crate) fn endpoint(&self) -> Option<&Endpoint> {
        self.current().map(|conn| &self.config.endpoints[conn.at])
    }

    /// Completes when this connection is not the one in use any more.
    pub(crate) async fn left(&self, id: u64) {
        self.moved(id, false).await;
    }

    /// As [`Members::left`]; `or_stuck` also completes when the search for another member has failed.
    pub(crate) async fn moved(&self, id: u64, or_stuck: bool) {
        let is_over = |state: &State| {
            (or_stuck && !state.is_searching) || state.current.as_ref().is_none_or(|conn| conn.id != id)
        };
        // The sender lives as long as this value.
        let _ = self.state.subscribe().wait_for(is_over).await;
    }

    /// Lets everything go: the connections close when their last call has ended.
    pub(crate) fn close(&self) {
        self.state.send_modify(|state| state.current = None);
    }

    /// Refuses the answer of another cluster; notes the term of any other.
    pub(crate) fn check(&self, header: Option<&ResponseHeader>) -> Result<(), (u64, u64)> {
        let (Some(header), Some(known)) = (header, self.cluster.get()) else { return Ok(()) };
        if header.cluster_id() != *known {
            return Err((*known, header.cluster_id()));
        }
        self.term.store(header.raft_term(), Ordering::Relaxed);
        Ok(())
    }

    /// A raft term that the cluster has reached.
    pub(crate) fn term(&self) -> u64 {
        self.term.load(Ordering::Relaxed)
    }

    /// Looks for another member, unless somebody does already, or did.
    pub(crate) fn leave(self: &Arc<Self>, conn: &Conn) {
        let begins = self.state.send_if_modified(|state| {
            let is_used = state.current.as_ref().is_some_and(|current| current.id == conn.id);
            let begins = is_used && !state.is_searching;
            state.is_searching |= begins;
            begins
        });
        if !begins {
            return;
        }
        let (members, at) = (Arc::clone(self), conn.at);
        drop(self.context.io().spawn(async move {
            let found = members.search(at).await;
            let is_found = found.is_some();
            members.state.send_modify(|state| {
                // Closed meanwhile: nobody is asked any more.
                if let (Some(found), Some(_)) = (found, &state.current) {
                    state.current = Some(found);
                }
                state.is_searching = false;
            });
            if is_found {
                events::reconnected(SCHEME, "the connection to a member");
            }
        }));
    }

    /// Any other member that answers; or the same, over a new connection.
    async fn search(&self, at: usize) -> Option<Arc<Conn>> {
        let now = self.context.now();
        let hung_after = self.current().map_or(HUNG_AFTER, |conn| conn.hung_after());
        let within = PROBE_WITHIN.max(hung_after).min(self.config.connect_timeout);
        let others: FuturesUnordered<_> = (0..self.len())
            .filter(|other| *other != at)
            .map(|other| self.open(other, now + within))
            .collect();
        let mut found = pin!(others.filter_map(|opened| std::future::ready(opened.ok())));
        if let Some(conn) = found.next().await {
            return Some(conn);
        }
        let within = if self.are_several() { within } else { self.config.connect_timeout };
        self.open(at, self.context.now() + within).await.ok()
    }

    /// Connects to one endpoint, and asks for its status.
    async fn open(&self, at: usize, give_up: BootTime) -> Result<Arc<Conn>, Opening> {
        let credentials = self.credentials();
        let (url, options) = target(&self.config, at)?;
        let (pace, limit) = (Arc::clone(&self.pace), self.config.connect_timeout);
        let dialing = Box::pin(dial(url, options));
        let opening =
            self.context.io().spawn(async move { Call::within(&pace, limit).handshake(dialing).await });
        // A member that is frozen would keep it for ever.
        let _abort = AbortOnDrop(opening.abort_handle());
        let started = self.context.now();
        let (client, status, is_proxy) = match Call::until(&self.pace, give_up).task(opening).await.ok() {
            Some(Ok(Some(Ok(opened)))) => opened,
            Some(Ok(Some(Err(error)))) => {
                let has_no_leader = has_no_leader(&error);
                let error = native(OP, Does::Read, error).into_error(OP);
                let error = error.without_secret(self.config.password.as_ref());
                return Err(Opening { has_no_leader, ..error.into() });
            }
            None | Some(Ok(None)) if self.context.now() >= give_up => {
                return Err(timed_out(OP, Does::Read, limit).into());
            }
            // The watchdog has stopped, or its I/O runtime is gone.
            None | Some(Ok(None) | Err(_)) => return Err(stopped(OP, Does::Read).into()),
        };
        crate::conn::version::check(OP, status.version())?;
        if let Some(header) = status.header() {
            let known = *self.cluster.get_or_init(|| header.cluster_id());
            if known != header.cluster_id() {
                let endpoint = self.config.endpoints[at].authority();
                let error = other_cluster(OP, Does::Read, known, header.cluster_id(), Some(&endpoint));
                return Err(Opening { is_of_another_cluster: true, ..error.into() });
            }
        }
        self.is_proxied.fetch_or(is_proxy, Ordering::AcqRel);
        let id = self.made.fetch_add(1, Ordering::Relaxed) + 1;
        let now = self.context.now().as_nanos();
        let (answered, round_trip) =
            (AtomicU64::new(now), AtomicU64::new(now.saturating_sub(started.as_nanos())));
        let (runtimes, waiting) = (Runtimes::default(), AtomicU64::new(0));
        Ok(Arc::new(Conn { id, client, runtimes, at, credentials, answered, waiting, round_trip }))
    }
}

/// Where a member is, and how it is connected to.
fn target(config: &EtcdConfig, at: usize) -> Result<(String, ConnectOptions), BackendError> {
    let scheme = if config.encrypted { "https" } else { "http" };
    Ok((format!("{scheme}://{}", config.endpoints[at].authority()), options(config)?))
}

/// Connects, and asks the member for its status and whether it is a gRPC proxy.
async fn dial(
    url: String,
    options: ConnectOptions,
) -> Result<(Client, StatusResponse, bool), etcd_client::Error> {
    let client = Client::connect([url], Some(options)).await?;
    let mut maintenance = client.maintenance_client();
    let (status, is_proxy) = join(maintenance.status(), detect_proxy(&client)).await;
    Ok((client, status?, is_proxy?))
}

/// Connects to a member once more; none where that does not work, or leads to another cluster than this one.
async fn connect_again(config: EtcdConfig, at: usize, cluster: Option<u64>) -> Option<Client> {
    let (url, options) = target(&config, at).ok()?;
    let (client, status, _) = dial(url, options).await.ok()?;
    (status.header().map(ResponseHeader::cluster_id) == cluster).then_some(client)
}

/// Why an endpoint is not used.
struct Opening {
    error: BackendError,
    is_of_another_cluster: bool,
    has_no_leader: bool,
}

impl Opening {
    /// How much it tells about what is wrong.
    fn tells(&self) -> u8 {
        match self.error.kind() {
            ErrorKind::ConfigInvalid => 4,
            ErrorKind::PermissionDenied => 3,
            // Those that are down say less than the one that misses them.
            _ if self.has_no_leader => 2,
            ErrorKind::Timeout => 0,
            _ => 1,
        }
    }
}

impl From<BackendError> for Opening {
    fn from(error: BackendError) -> Self {
        Opening { error, is_of_another_cluster: false, has_no_leader: false }
    }
}

fn options(config: &EtcdConfig) -> Result<ConnectOptions, BackendError> {
    let mut options = ConnectOptions::new()
        .with_connect_timeout(config.connect_timeout)
        .with_keep_alive(PING_EVERY, PING_TIMEOUT)
        .with_keep_alive_while_idle(true)
        // A member without a leader refuses, instead of keeping streams that nothing comes through.
        .with_require_leader(true);
    if let (Some(user), Some(password)) = (&config.user, &config.password) {
        options = options.with_user(user, password.current().expose()).with_auto_token_refresh(true);
    }
    if config.encrypted {
        options = options.with_tls(tls(config)?);
    }
    Ok(options)
}

fn tls(config: &EtcdConfig) -> Result<TlsOptions, BackendError> {
    let pem = config.tls.pem(&PARAMS)?;
    pem.check(&PARAMS)?;
    // Without its feature for ring, tonic needs a default provider.
    if cfg!(not(feature = "ring")) {
        leasehold_backend_common::net::install_crypto_provider(&PARAMS)?;
    }
    let mut tls = TlsOptions::new();
    tls = match pem.ca {
        Some(ca) => tls.ca_certificate(Certificate::from_pem(ca)),
        None => tls.with_native_roots(),
    };
    if let Some((cert, key)) = pem.identity {
        tls = tls.identity(Identity::from_pem(cert, key));
    }
    if let Some(name) = &config.tls.server_name {
        tls = tls.domain_name(name);
    }
    Ok(tls)
}

leasehold_backend_common::debug_one_field!(Members, config = config);

/// Whether a proxy made this member list: it answers that request itself, without the header of a cluster.
pub(crate) fn is_author(members: &MemberListResponse) -> bool {
    members.header().is_none_or(|header| header.cluster_id() == 0)
}

/// Whether the client talks to a proxy.
async fn detect_proxy(client: &Client) -> Result<bool, etcd_client::Error> {
    match client.cluster_client().member_list().await {
        Ok(members) => Ok(is_author(&members)),
        Err(error) if is_away(&error) => Err(error),
        // Only a member checks permissions for this request.
        Err(_) => Ok(false),
    }
}
