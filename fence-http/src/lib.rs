//! A tower layer that makes an HTTP service reject writes with a stale fencing token.
//!
//! A client sends its lease's token in a header with each write:
//!
//! ```sh
//! make-report | leasehold run reports/nightly -- sh -c \
//!     'curl --fail-with-body -T - -H "Lease-Fencing-Token: $LEASEHOLD_TOKEN" http://reports.internal/report'
//! ```
//!
//! 1. The layer checks the token against the resource's high-water mark in the store. A lower token gets 409
//!    Conflict, with the highest token in `Lease-Fencing-Highest`. The mark is raised before the service is
//!    called, and is as durable as the store.
//! 2. A request with a larger token cancels the requests in flight that have smaller ones: their futures are
//!    dropped at their current await, and they get 409. Only then does the newer request reach the service,
//!    so no older write can follow it.
//! 3. The service can read the [`Token`] from the request's extensions, and pass it to a database that checks
//!    it again.
//!
//! | Request | Response |
//! |---|---|
//! | GET, HEAD, OPTIONS, TRACE | the service's response: these methods do not write |
//! | without `Lease-Fencing-Token` | 428 Precondition Required |
//! | with a malformed token, two tokens, or another resource's `Lease-Name` | 400 Bad Request |
//! | with a stale token | 409 Conflict |
//! | while the store of the high-water mark does not respond | 503 Service Unavailable |
//!
//! # Failure modes
//! * A client stalls during its upload: it does not block later holders, because of step 2.
//! * The service keeps working after its future is dropped, in a spawned task or a thread: the layer cannot
//!   stop that. It also does not see requests that other instances of the service handle. Check the token in
//!   the transaction that writes.
//! * A client's connection breaks before the response, so it does not know whether the write happened: it can
//!   retry with the same token.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::{Either, select};
use http::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use http::{Request, Response, StatusCode};
use leasehold_core::{
    BackendError, Effect, ErrorKind, Fenced, FencedStore, LeaseBackend, LeaseName, Stale, Token,
};
use tokio::sync::watch;
use tower_layer::Layer;
use tower_service::Service;

/// The request header that carries the fencing token, in decimal.
pub const TOKEN_HEADER: HeaderName = HeaderName::from_static("lease-fencing-token");
/// The optional request header that carries the percent-encoded lease name.
pub const NAME_HEADER: HeaderName = HeaderName::from_static("lease-name");
/// The response header that carries the highest token accepted so far.
pub const HIGHEST_HEADER: HeaderName = HeaderName::from_static("lease-fencing-highest");

/// A layer that fences a service for one lease name. Clones share their state.
///
/// ```no_run
/// use axum::{Router, routing::put};
/// use leasehold_core::{MemoryBackend, Watchdog};
/// use leasehold_http::FenceLayer;
/// # fn router() -> Result<Router, Box<dyn std::error::Error>> {
/// # let watchdog = Watchdog::start()?;
/// # let marks = MemoryBackend::new(watchdog.context());
/// // Where the marks are kept: `leasehold::connect("sqlite:///var/lib/reports/fence.db", &watchdog)`
/// let fence = FenceLayer::new(std::sync::Arc::new(marks), "reports/nightly".parse()?)?;
/// let app = Router::new().route("/report", put(|body: String| async move { /* keep it */ })).layer(fence);
/// # Ok(app)
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct FenceLayer(Arc<Resource>);

/// A service behind a [`FenceLayer`].
#[derive(Clone, Debug)]
pub struct FenceService<S> {
    inner: S,
    resource: Arc<Resource>,
}

struct Resource {
    marks: Arc<dyn LeaseBackend>,
    name: LeaseName,
    traffic: watch::Sender<Traffic>,
}

/// The requests that this process knows of.
#[derive(Default)]
struct Traffic {
    highest: Option<Token>,
    /// How many requests of each token are under way.
    running: BTreeMap<Token, usize>,
}

/// Why a request is not passed on.
#[derive(Debug)]
enum Refusal {
    NoToken,
    Unclear(String),
    Stale(Stale),
    NoAnswer(BackendError),
}

impl FenceLayer {
    /// Creates a fence for the lease `name`, with its high-water mark in the store `marks`. That store should
    /// belong to the resource and last as long as the data that it protects. Each write costs one store
    /// operation.
    ///
    /// # Errors
    /// `Unsupported` (effect none) if the store does not support fenced values.
    pub fn new(marks: Arc<dyn LeaseBackend>, name: LeaseName) -> Result<Self, BackendError> {
        if marks.facets().fenced.is_none() {
            return Err(unsupported(&*marks));
        }
        Ok(FenceLayer(Arc::new(Resource { marks, name, traffic: watch::Sender::default() })))
    }
}

fn unsupported(marks: &dyn LeaseBackend) -> BackendError {
    let message = "this store does not support fenced values; no request is accepted";
    // why: nothing was asked of it.
    BackendError::new(ErrorKind::Unsupported, Effect::None, marks.profile().name, "advance", message)
}

impl<S> Layer<S> for FenceLayer {
    type Service = FenceService<S>;

    fn layer(&self, inner: S) -> FenceService<S> {
        FenceService { inner, resource: Arc::clone(&self.0) }
    }
}

impl<S, B, R> Service<Request<B>> for FenceService<S>
where
    S: Service<Request<B>, Response = Response<R>> + Clone + Send + 'static,
    S::Future: Send,
    B: Send + 'static,
    R: From<String> + Send,
{
    type Response = Response<R>;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Response<R>, S::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        // The one that was ready is called, and its clone is asked next.
        let next = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, next);
        let resource = Arc::clone(&self.resource);
        Box::pin(async move {
            if request.method().is_safe() {
                return inner.call(request).await;
            }
            let entered = match resource.presented(request.headers()) {
                Ok(token) => resource.enter(token).await,
                Err(refusal) => Err(refusal),
            };
            let turn = match entered {
                Ok(turn) => turn,
                Err(refusal) => return Ok(refusal.into_response()),
            };
            request.extensions_mut().insert(turn.token);
            // Made after the turn, so that it is gone before the turn is.
            let mut work = pin!(inner.call(request));
            let overtaken = pin!(resource.overtaken(turn.token));
            match select(work.as_mut(), overtaken).await {
                Either::Left((response, _)) => response,
                Either::Right((stale, _)) => Ok(Refusal::Stale(stale).into_response()),
            }
        })
    }
}

impl Resource {
    /// The token of a request.
    fn presented(&self, headers: &HeaderMap) -> Result<Token, Refusal> {
        if let Some(name) = headers.get(&NAME_HEADER) {
            let name = name.to_str().ok().and_then(|name| LeaseName::from_percent_encoded(name).ok());
            if name.as_ref() != Some(&self.name) {
                let named = name.map_or_else(|| "no legal name".to_owned(), |name| format!("{name:?}"));
                return Err(Refusal::Unclear(format!(
                    "this resource is guarded by the lease {:?}, and the request names {named}",
                    self.name
                )));
            }
        }
        let mut tokens = headers.get_all(&TOKEN_HEADER).iter();
        let token = tokens.next().ok_or(Refusal::NoToken)?;
        if tokens.next().is_some() {
            return Err(Refusal::Unclear("the request presents more than one fencing token".to_owned()));
        }
        let token = token.to_str().unwrap_or_default();
        token.parse().map_err(|e: leasehold_core::TokenError| Refusal::Unclear(e.to_string()))
    }

    /// Raises the mark, stops older requests, and waits until they are gone.
    async fn enter(self: &Arc<Self>, token: Token) -> Result<InFlight, Refusal> {
        let marks: &dyn FencedStore =
            self.marks.facets().fenced.ok_or_else(|| Refusal::NoAnswer(unsupported(&*self.marks)))?;
        match marks.advance(&self.name, token).await {
            Ok(Fenced::Accepted) => {}
            Ok(Fenced::Stale(stale)) => return Err(Refusal::Stale(stale)),
            Err(error) => return Err(Refusal::NoAnswer(error)),
        }
        let mut changes = self.traffic.subscribe();
        self.traffic.send_modify(|traffic| traffic.highest = traffic.highest.max(Some(token)));
        loop {
            let mut entered = Ok(false);
            self.traffic.send_if_modified(|traffic| {
                entered = match traffic.highest {
                    Some(highest) if highest > token => Err(Stale { presented: token, highest }),
                    _ => Ok(traffic.running.keys().next().is_none_or(|oldest| *oldest >= token)),
                };
                if entered == Ok(true) {
                    *traffic.running.entry(token).or_default() += 1;
                }
                // Nobody waits for somebody to come.
                false
            });
            match entered {
                Ok(true) => return Ok(InFlight { resource: Arc::clone(self), token }),
                // The sender lives in `self`.
                Ok(false) => drop(changes.changed().await),
                Err(stale) => return Err(Refusal::Stale(stale)),
            }
        }
    }

    /// Completes when a larger token has come.
    async fn overtaken(&self, token: Token) -> Stale {
        let mut changes = self.traffic.subscribe();
        loop {
            let highest = changes.borrow_and_update().highest;
            match highest {
                Some(highest) if highest > token => return Stale { presented: token, highest },
                _ => drop(changes.changed().await),
            }
        }
    }
}

/// A request that is under way, until it is dropped.
struct InFlight {
    resource: Arc<Resource>,
    token: Token,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.resource.traffic.send_modify(|traffic| {
            if let Some(running) = traffic.running.get_mut(&self.token) {
                *running -= 1;
                if *running == 0 {
                    traffic.running.remove(&self.token);
                }
            }
        });
    }
}

impl Refusal {
    fn into_response<R: From<String>>(self) -> Response<R> {
        let (status, text) = match &self {
            Refusal::NoToken => (
                StatusCode::PRECONDITION_REQUIRED,
                "this resource requires a lease: send its token in the Lease-Fencing-Token header; nothing \
                 was written"
                    .to_owned(),
            ),
            Refusal::Unclear(why) => (StatusCode::BAD_REQUEST, format!("{why}; nothing was written")),
            Refusal::Stale(stale) => {
                leasehold_core::metrics::fencing_rejected("http");
                (StatusCode::CONFLICT, stale.to_string())
            }
            Refusal::NoAnswer(error) => (
                StatusCode::SERVICE_UNAVAILABLE,
                format!("the fencing token could not be compared ({}); nothing was written", error.message()),
            ),
        };
        let mut response = Response::new(R::from(format!("{text}\n")));
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
        if let Refusal::Stale(stale) = self {
            headers.insert(HIGHEST_HEADER, HeaderValue::from(stale.highest.get()));
        }
        response
    }
}

impl fmt::Debug for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resource").field("name", &self.name).finish_non_exhaustive()
    }
}
