//! `quorum:?node=URL&node=URL&node=URL` and, for nodes that differ by their host alone, `redis+quorum://a,b,c`.
//!
//! `max_ttl=10m` is the longest TTL of any lease, and the length of a node's quarantine. `quorum_id=…` pins the quorum's
//! identity: such a URL never founds a quorum.
//!
//! A majority is enough to begin with. Nodes that cannot be reached, or that refuse, are connected to when they come back.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use leasehold_backend_common::Params;
use leasehold_core::{
    AcquireRequest, Attempt, BackendContext, BackendError, Effect, ErrorKind, Facets, Inspection,
    LeaseBackend, LeaseName, Profile, ReleaseRequest, Released, RenewAnswer, Renewal, Waiter, async_trait,
};
use leasehold_quorum::QuorumBackend;
use leasehold_quorum::decide::majority;

use crate::error::{ConnectError, refuse_unknown};
use crate::{Registry, StoreUrl, UrlError};

/// The scheme whose parameters name the nodes.
const SCHEME: &str = "quorum";
/// What is written behind the scheme of nodes that differ by their host.
const SUFFIX: &str = "+quorum";
/// What belongs to the quorum and to none of its nodes.
const PARAMS: Params = Params::new(SCHEME, &["max_ttl", ID]);
const ID: &str = "quorum_id";
/// Once a majority is connected, the others have so long.
const OTHERS_AWAITED: Duration = Duration::from_millis(500);
/// Nodes that cannot be reached are tried again so often.
const TRIED_EVERY: Duration = Duration::from_secs(1);

/// Whether a scheme names a quorum.
pub(crate) fn is_quorum(scheme: &str) -> bool {
    scheme == SCHEME || scheme.ends_with(SUFFIX)
}

impl Registry {
    /// Returns the ID of the quorum at `url`, and initialises the quorum if its nodes are empty. Returns
    /// `None` if `url` is not a quorum URL, or already has an ID. Give clients the URL with `quorum_id=ID`,
    /// so that they never initialise a second quorum.
    ///
    /// # Errors
    /// As [`Registry::connect`] and [`QuorumBackend::id`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the quorum may have been initialised.
    pub async fn quorum_id(
        &self,
        url: &StoreUrl,
        context: BackendContext,
    ) -> Result<Option<String>, ConnectError> {
        if !is_quorum(url.scheme()) || url.param(ID).is_some() {
            return Ok(None);
        }
        let (url, _) = crate::demand::taken(url.clone().among(self.catalog()))?;
        let quorum = quorum(self, &url, context).await?;
        let id = quorum.id().await;
        quorum.close().await;
        Ok(Some(id?))
    }
}

pub(crate) async fn connect(
    registry: &Registry,
    url: &StoreUrl,
    context: BackendContext,
) -> Result<Arc<dyn LeaseBackend>, ConnectError> {
    Ok(Arc::new(quorum(registry, url, context).await?))
}

/// Connects to a majority of the nodes, and to the others as they come.
async fn quorum(
    registry: &Registry,
    url: &StoreUrl,
    context: BackendContext,
) -> Result<QuorumBackend, ConnectError> {
    let (urls, max_ttl) = (nodes(url)?, max_ttl(url)?);
    let most = majority(urls.len());
    let places: Vec<Arc<Place>> = urls.iter().map(|_| Arc::default()).collect();
    let (tell, mut told) = tokio::sync::mpsc::channel(places.len().max(1));
    for (url, place) in urls.into_iter().zip(&places) {
        let trying = keep_trying(registry.clone(), url, context.clone(), Arc::downgrade(place), tell.clone());
        context.io().spawn(trying);
    }
    drop(tell);
    let mut patience = Duration::MAX;
    while places.iter().any(|place| !place.was_tried()) {
        if let Some(error) = hopeless(&places) {
            return Err(error);
        }
        if places.iter().filter(|place| place.store.get().is_some()).count() >= most {
            patience = OTHERS_AWAITED;
        }
        if !matches!(tokio::time::timeout(patience, told.recv()).await, Ok(Some(()))) {
            break;
        }
    }
    if let Some(error) = hopeless(&places) {
        return Err(error);
    }
    let Some(profile) = places.iter().find_map(|place| Some(place.store.get()?.profile().clone())) else {
        let why = places.iter().find_map(|place| place.why());
        return Err(why.unwrap_or_else(|| connect_error(ErrorKind::Unavailable, "no node responds").into()));
    };
    let refusal = refusals(&places).next();
    let stores = places.into_iter().map(|place| match place.store.get() {
        Some(store) => Arc::clone(store),
        None => Arc::new(Awaited { profile: profile.clone(), place }) as _,
    });
    let stores = stores.collect();
    let joined = match url.param(ID) {
        Some(id) => QuorumBackend::connect_pinned(stores, id, max_ttl, context).await,
        None => QuorumBackend::connect(stores, max_ttl, context).await,
    };
    match joined {
        Ok(quorum) => Ok(quorum),
        // The node that refuses was needed after all: waiting does not help.
        Err(error) if error.is_retryable() => Err(refusal.unwrap_or_else(|| error.into())),
        Err(error) => Err(error.into()),
    }
}

/// The errors of nodes that need an operator, with each node's number.
fn refusals(places: &[Arc<Place>]) -> impl Iterator<Item = ConnectError> {
    (1..).zip(places).filter_map(|(node, place)| match place.why()? {
        ConnectError::Backend(error)
            if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Timeout) =>
        {
            None
        }
        ConnectError::Backend(error) => {
            Some(connect_error(error.kind(), &format!("node {node}: {error}")).into())
        }
        error => Some(error),
    })
}

/// Why there will be no quorum: a URL is wrong, or too many nodes refuse.
fn hopeless(places: &[Arc<Place>]) -> Option<ConnectError> {
    let are_too_many = places.len() - refusals(places).count() < majority(places.len());
    refusals(places).find(|error| are_too_many || !may_be_repaired(error))
}

/// The longest ttl that anybody may ask for.
fn max_ttl(url: &StoreUrl) -> Result<Duration, ConnectError> {
    match PARAMS.read(url.param("max_ttl").map(|value| ("max_ttl", value))).next() {
        Some(param) => Ok(param?.time()?),
        None => Ok(QuorumBackend::MAX_TTL),
    }
}

/// The URL of each node.
fn nodes(url: &StoreUrl) -> Result<Vec<StoreUrl>, ConnectError> {
    let url = &PARAMS.known().iter().fold(url.clone(), |url, own| url.without_param(own));
    let urls = match url.scheme().strip_suffix(SUFFIX) {
        Some(scheme) => url.each_host(scheme)?,
        None => {
            refuse_unknown(url, &["node", "max_ttl", ID])?;
            if !url.path().is_empty() || !url.hosts()?.is_empty() || url.params().is_empty() {
                return Err(UrlError::Shape(
                    "a quorum is written as quorum:?node=URL&node=URL&node=URL, each URL percent-encoded (':' is %3A, '/' is %2F, '?' is %3F, '&' is %26, '%' is %25), or as redis+quorum://a,b,c",
                )
                .into());
            }
            url.params()
                .iter()
                .map(|(_, node)| url.parse_inner(node))
                .collect::<Result<Vec<StoreUrl>, UrlError>>()?
        }
    };
    if urls.iter().any(|url| is_quorum(url.scheme())) {
        return Err(UrlError::Shape("a node of a quorum is one store, not a quorum").into());
    }
    refuse_mismatched(&urls)?;
    Ok(urls)
}

/// Refuses nodes whose URLs show that they fail together, or that they serve different namespaces.
fn refuse_mismatched(urls: &[StoreUrl]) -> Result<(), BackendError> {
    let server = |url: &StoreUrl| url.hosts().ok().filter(|hosts| !hosts.is_empty());
    for (second, url) in urls.iter().enumerate() {
        let alike = urls[..second].iter().enumerate().filter(|(_, other)| other.scheme() == url.scheme());
        for (first, other) in alike {
            let why = if server(url).is_some() && server(url) == server(other) {
                "are one store, or on one server, and would fail together: give each node its own server"
            } else if url.param("namespace") != other.param("namespace") {
                "have different namespaces: give all nodes the same one"
            } else {
                continue;
            };
            let message = format!("nodes {} and {} {why}", first + 1, second + 1);
            return Err(connect_error(ErrorKind::ConfigInvalid, &message));
        }
    }
    Ok(())
}

fn connect_error(kind: ErrorKind, message: &str) -> BackendError {
    // why: nobody has been asked for a lease.
    BackendError::new(kind, Effect::None, SCHEME, "connect", message.to_owned())
}

/// Where a node will be.
#[derive(Debug, Default)]
struct Place {
    store: OnceLock<Arc<dyn LeaseBackend>>,
    why: Mutex<Option<ConnectError>>,
    is_closed: AtomicBool,
}

impl Place {
    fn why(&self) -> Option<ConnectError> {
        self.why.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn was_tried(&self) -> bool {
        self.store.get().is_some() || self.why().is_some()
    }
}

/// Whether a node may be there later: a store can be repaired, a URL cannot.
fn may_be_repaired(error: &ConnectError) -> bool {
    matches!(error, ConnectError::Backend(_))
}

/// Tries until the node is there, or nobody wants it any more.
async fn keep_trying(
    registry: Registry,
    url: StoreUrl,
    context: BackendContext,
    place: Weak<Place>,
    tell: tokio::sync::mpsc::Sender<()>,
) {
    loop {
        let tried = registry.clone().connecting(url.clone(), context.clone()).await;
        let Some(place) = place.upgrade().filter(|place| !place.is_closed.load(Ordering::Acquire)) else {
            if let Ok(store) = tried {
                store.close().await;
            }
            return;
        };
        match tried {
            Ok(store) => {
                // Nobody else sets it.
                let _ = place.store.set(store);
                let _ = tell.try_send(());
                return;
            }
            Err(error) => {
                let is_over = !may_be_repaired(&error);
                let before = place.why.lock().unwrap_or_else(PoisonError::into_inner).replace(error);
                // After the lock: the source of an error runs a backend's code when it is dropped.
                drop(before);
                // Nobody listens any more, or there is something to read already.
                let _ = tell.try_send(());
                if is_over {
                    return;
                }
            }
        }
        drop(place);
        tokio::time::sleep(TRIED_EVERY).await;
    }
}

/// A node that could not be reached when the others were.
#[derive(Debug)]
struct Awaited {
    /// That of another node, until this one refuses by its own.
    profile: Profile,
    place: Arc<Place>,
}

impl Awaited {
    fn store(&self, op: &'static str) -> Result<&dyn LeaseBackend, BackendError> {
        if let Some(store) = self.place.store.get() {
            return Ok(&**store);
        }
        let why =
            self.place.why().map_or_else(|| "it has not responded yet".to_owned(), |why| why.to_string());
        let message = format!("this node is not connected: {why}");
        // why: nothing has been sent.
        Err(BackendError::new(ErrorKind::Unavailable, Effect::None, self.profile.name, op, message))
    }
}

#[async_trait]
impl LeaseBackend for Awaited {
    fn profile(&self) -> &Profile {
        &self.profile
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.store("acquire")?.acquire(request).await
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        match self.store("renew") {
            Ok(store) => store.renew(renewals).await,
            Err(error) => renewals.iter().map(|_| Err(error.clone())).collect(),
        }
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.store("release")?.release(request).await
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.store("inspect")?.inspect(name).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.store("waiter")?.waiter(request).await
    }

    fn facets(&self) -> Facets<'_> {
        self.place.store.get().map_or_else(Facets::default, |store| store.facets())
    }

    async fn close(&self) {
        self.place.is_closed.store(true, Ordering::Release);
        if let Some(store) = self.place.store.get() {
            store.close().await;
        }
    }
}
