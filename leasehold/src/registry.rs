//! Which scheme means which store.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use leasehold_backend_common::descriptor::Descriptor;
use leasehold_core::backend::StoreTimeouts;
use leasehold_core::backend::guard::{safeguard_after, with_min_epoch};
use leasehold_core::{BackendContext, BackendError, Effect, ErrorKind, LeaseBackend, LeaseClient, Watchdog};

use crate::catalog::{Catalog, Registered};
use crate::demand::{self, Demand};
use crate::error::{ConnectError, OpenError, RegistryError, refuse_unknown_but};
use crate::{StoreUrl, UrlError, did_you_mean};
use crate::{epoch, migrating, pasted, stores, voting};

/// The pause between connection attempts grows with the time that has passed.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(200);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);

/// The future that a backend factory returns.
pub type Connecting = Pin<Box<dyn Future<Output = Result<Arc<dyn LeaseBackend>, ConnectError>> + Send>>;

type Factory = Arc<dyn Fn(StoreUrl, BackendContext) -> Connecting + Send + Sync>;

/// Maps URL schemes to backend factories, both built-in and third-party.
///
/// ```
/// use std::sync::Arc;
/// use leasehold::{MemoryBackend, Registry, Watchdog};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let registry = Registry::builder()
///     .register("mystore", |_url, context| async move {
///         Ok(Arc::new(MemoryBackend::new(context)) as _)
///     })
///     .build()?;
/// let watchdog = Watchdog::start()?;
/// let backend = registry.connect("mystore://host/prefix", &watchdog).await?;
/// assert_eq!(backend.profile().name, "memory");
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Registry {
    factories: Arc<BTreeMap<String, Factory>>,
    catalog: Catalog,
    demands: Vec<Demand>,
    /// Set if clients only read.
    on_absent: Option<fn(&StoreUrl)>,
    reported: Option<Arc<StoreTimeouts>>,
}

/// Collects factories.
#[derive(Default)]
#[must_use = "a builder does nothing until `build`"]
pub struct RegistryBuilder {
    factories: BTreeMap<String, Factory>,
    registered: Registered,
    error: Option<RegistryError>,
}

impl Default for Registry {
    fn default() -> Self {
        Registry::builder().finish()
    }
}

impl Registry {
    /// Returns a builder with this build's stores already registered.
    pub fn builder() -> RegistryBuilder {
        stores::descriptors().fold(RegistryBuilder::default(), RegistryBuilder::store)
    }

    /// Makes the registry reject any store that lacks one of these properties, regardless of its URL.
    ///
    /// ```
    /// use leasehold::{ConnectError, Demand, Registry, Watchdog};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let registry = Registry::default().demanding([Demand::SurvivesFailover]);
    /// let refused = registry.connect("memory://x", &Watchdog::start()?).await;
    /// assert!(matches!(refused, Err(ConnectError::Demand { .. })));
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn demanding(mut self, demands: impl IntoIterator<Item = Demand>) -> Self {
        self.demands.extend(demands);
        self
    }

    /// A registry that creates nothing, for clients that only read. A store that does not exist reads as empty, and is
    /// passed to `on_absent`.
    #[must_use]
    pub fn for_reading(self, on_absent: fn(&StoreUrl)) -> Self {
        Registry { on_absent: Some(on_absent), ..self }
    }

    /// A registry whose stores [report their timeouts](BackendContext::report_timeouts) to `reported`.
    #[must_use]
    pub fn reporting_to(self, reported: Arc<StoreTimeouts>) -> Self {
        Registry { reported: Some(reported), ..self }
    }

    /// The registered schemes, sorted.
    pub fn schemes(&self) -> impl Iterator<Item = &str> {
        self.factories.keys().map(String::as_str)
    }

    /// Connects to the store at `url`, for use with `watchdog`. The target of an unfinished migration
    /// [refuses to acquire](leasehold_core::backend::guard::safeguard).
    ///
    /// Timeouts and failed name look-ups are retried for [`LeaseClient::OPERATION_TIMEOUT`]. A
    /// [refused connection](BackendError::is_refused_connection) fails at once.
    ///
    /// # Errors
    /// [`ConnectError`] for an invalid URL, before any I/O, or with the backend's error.
    ///
    /// # Cancel safety
    /// Dropping the future abandons the connection; no lease exists yet.
    pub async fn connect(
        &self,
        url: &str,
        watchdog: &Watchdog,
    ) -> Result<Arc<dyn LeaseBackend>, ConnectError> {
        self.connect_url(self.parse(url)?, watchdog).await
    }

    /// As [`crate::client`], with this registry's stores.
    ///
    /// # Errors
    /// [`OpenError`].
    ///
    /// # Cancel safety
    /// As [`Registry::connect`].
    pub async fn client(&self, url: &str) -> Result<LeaseClient, OpenError> {
        let watchdog = Watchdog::global()?;
        Ok(self.connect_client(self.parse(url).map_err(ConnectError::from)?, &watchdog).await?)
    }

    /// As [`Registry::connect_url`], and creates a client. If the URL's `op_timeout` exceeds
    /// [`LeaseClient::OPERATION_TIMEOUT`], it becomes the client's operation timeout.
    ///
    /// # Errors
    /// As [`Registry::connect`].
    ///
    /// # Cancel safety
    /// As [`Registry::connect`].
    pub async fn connect_client(
        &self,
        url: StoreUrl,
        watchdog: &Watchdog,
    ) -> Result<LeaseClient, ConnectError> {
        let reported = Arc::<StoreTimeouts>::default();
        let backend = self.clone().reporting_to(Arc::clone(&reported)).connect_url(url, watchdog).await?;
        let timeout = reported.request().max(LeaseClient::OPERATION_TIMEOUT);
        Ok(LeaseClient::with_default_timeout(backend, watchdog, timeout))
    }

    /// Parses a store URL or another client's connection string. A scheme that a third party registered is not
    /// [converted](StoreUrl::canonical), even if another client uses the same one.
    ///
    /// # Errors
    /// [`UrlError`].
    pub fn parse(&self, url: &str) -> Result<StoreUrl, UrlError> {
        StoreUrl::parse_among(url, &self.catalog)
    }

    /// As [`StoreUrl::canonical`], with this registry's stores.
    ///
    /// # Errors
    /// [`UrlError`].
    pub fn canonical(&self, text: &str) -> Result<String, UrlError> {
        StoreUrl::canonical_among(text, &self.catalog)
    }

    pub(crate) fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// As [`Registry::connect`], for a parsed URL.
    ///
    /// # Errors
    /// As [`Registry::connect`].
    pub async fn connect_url(
        &self,
        url: StoreUrl,
        watchdog: &Watchdog,
    ) -> Result<Arc<dyn LeaseBackend>, ConnectError> {
        self.connect_retrying(url, watchdog, LeaseClient::OPERATION_TIMEOUT, |e| !e.is_refused_connection())
            .await
    }

    /// As [`Registry::connect_url`], with another retry policy. After a [retryable](BackendError::is_retryable) error that
    /// `should_retry` accepts, it backs off and connects again. No attempt starts after `limit`, but none is cut short.
    ///
    /// # Errors
    /// That of the last attempt.
    pub async fn connect_retrying(
        &self,
        url: StoreUrl,
        watchdog: &Watchdog,
        limit: Duration,
        mut should_retry: impl FnMut(&BackendError) -> bool + Send,
    ) -> Result<Arc<dyn LeaseBackend>, ConnectError> {
        let context = watchdog.context().reporting_to(self.reported.clone());
        let began = context.now();
        loop {
            let attempt = async {
                let (min_epoch, started) = (url.min_epoch()?, context.now());
                let backend =
                    self.connect_in(url.clone().without_param(epoch::PARAM), context.clone()).await?;
                Ok(safeguard_after(backend, min_epoch, &context, context.now().since(started)).await?)
            };
            let error = match attempt.await {
                Ok(backend) => return Ok(backend),
                Err(ConnectError::Backend(e)) if e.is_retryable() && should_retry(&e) => e,
                Err(e) => return Err(e),
            };
            let elapsed = context.now().since(began);
            let pause = (elapsed / 8).clamp(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
            if elapsed + pause >= limit {
                return Err(error.into());
            }
            context.sleep(pause).await;
        }
    }

    /// As [`Registry::connect_url`], with an existing context, such as that of a wrapping backend or the
    /// conformance suite. It makes one attempt, and does not check for an unfinished migration.
    ///
    /// # Errors
    /// As [`Registry::connect`].
    pub async fn connect_in(
        &self,
        url: StoreUrl,
        context: BackendContext,
    ) -> Result<Arc<dyn LeaseBackend>, ConnectError> {
        if context.is_inherited() {
            let message = "this watchdog belongs to the process that forked this one. Use Watchdog::global, or start a new one in this process";
            // why: nothing was sent.
            return Err(BackendError::new(
                ErrorKind::ConfigInvalid,
                Effect::None,
                "leasehold",
                "connect",
                message,
            )
            .into());
        }
        let (url, demands) = demand::taken(url.among(&self.catalog))?;
        let (min_epoch, url) = (url.min_epoch()?, url.without_param(epoch::PARAM));
        let backend = match self.on_absent {
            Some(on_absent) => crate::absent::connect(self, url, context, on_absent).await?,
            None => self.open(url, context).await?,
        };
        let demands = self.demands.iter().copied().chain(demands);
        if let Err(unmet) = demand::refuse_unmet(demands, &*backend) {
            backend.close().await;
            return Err(unmet);
        }
        Ok(with_min_epoch(min_epoch, backend).await?)
    }

    /// The backend that the URL's scheme selects.
    pub(crate) async fn open(
        &self,
        url: StoreUrl,
        context: BackendContext,
    ) -> Result<Arc<dyn LeaseBackend>, ConnectError> {
        match self.factories.get(url.scheme()) {
            _ if url.scheme() == migrating::SCHEME => migrating::connect(self, &url, context).await,
            _ if voting::is_quorum(url.scheme()) => voting::connect(self, &url, context).await,
            Some(factory) if url.is_unambiguous() => factory(url, context).await,
            Some(factory) => factory(url, context).await.map_err(without_details),
            None => Err(self.unknown(&url)),
        }
    }

    /// [`Registry::connect_in`] for the parts of a quorum or a migration. Boxed, because that call is recursive.
    pub(crate) fn connecting(self, url: StoreUrl, context: BackendContext) -> Connecting {
        Box::pin(async move { self.connect_in(url, context).await })
    }

    fn unknown(&self, url: &StoreUrl) -> ConnectError {
        let scheme = url.scheme();
        if let Some(advice) = pasted::advice(scheme, url.params()) {
            return UrlError::Shape(advice).into();
        }
        if let Some(feature) = stores::feature_of(scheme) {
            return ConnectError::FeatureMissing { scheme: scheme.to_owned(), feature };
        }
        let suggestion = did_you_mean(scheme, self.schemes()).map(str::to_owned);
        ConnectError::UnknownScheme {
            scheme: if suggestion.is_some() { scheme } else { url.shown_scheme().unwrap_or("-") }.to_owned(),
            suggestion,
            known: self.schemes().map(str::to_owned).collect(),
        }
    }
}

/// Backends name the host and the database in their errors. In an ambiguous URL these may be pieces of a password.
fn without_details(error: ConnectError) -> ConnectError {
    if crate::absent::absence(&error).is_some() {
        return error;
    }
    let ConnectError::Backend(e) = error else { return error };
    let message = "cannot connect; details are hidden because the URL has an '@' or an option after the host. Percent-encode the password ('/' is %2F, '?' is %3F, '@' is %40), and write options as ?name=value&name=value";
    let hidden = BackendError::new(e.kind(), e.effect(), e.backend(), e.op(), message);
    if e.is_refused_connection() { hidden.with_refused_connection() } else { hidden }.into()
}

impl RegistryBuilder {
    /// Registers a store under each of its schemes. It then gets all that a built-in store has, also in the CLI.
    pub fn store(mut self, store: &'static Descriptor) -> Self {
        if store.schemes.is_empty() {
            self.error.get_or_insert(RegistryError::IllegalScheme { scheme: String::new() });
        }
        for scheme in store.schemes {
            self.add(scheme, Some(store), move |url, context| async move {
                refuse_unknown_but(&url, store.params, store.accepts_other)?;
                let opening = (store.factory)(url.parts()?, context);
                Ok(opening.await?)
            });
        }
        self
    }

    /// Registers the factory for a scheme that has no [descriptor](RegistryBuilder::store). The factory receives the URL,
    /// whose parameters it must validate, and the context that its connections run on.
    pub fn register<F, Fut>(mut self, scheme: &str, factory: F) -> Self
    where
        F: Fn(StoreUrl, BackendContext) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Arc<dyn LeaseBackend>, ConnectError>> + Send + 'static,
    {
        self.add(scheme, None, factory);
        self
    }

    fn add<F, Fut>(&mut self, scheme: &str, store: Option<&'static Descriptor>, factory: F)
    where
        F: Fn(StoreUrl, BackendContext) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Arc<dyn LeaseBackend>, ConnectError>> + Send + 'static,
    {
        let legal = scheme.starts_with(|c: char| c.is_ascii_lowercase())
            && scheme.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b"+-.".contains(&b));
        let factory: Factory = Arc::new(move |url, context| Box::pin(factory(url, context)));
        let error = if !legal {
            RegistryError::IllegalScheme { scheme: scheme.to_owned() }
        } else if self.factories.insert(scheme.to_owned(), factory).is_some() {
            RegistryError::Twice { scheme: scheme.to_owned() }
        } else {
            return self.registered.push((scheme.to_owned(), store));
        };
        self.error.get_or_insert(error);
    }

    /// Builds the registry.
    ///
    /// # Errors
    /// The first [`RegistryError`] that occurred.
    pub fn build(self) -> Result<Registry, RegistryError> {
        match self.error {
            Some(error) => Err(error),
            None => Ok(self.finish()),
        }
    }

    fn finish(self) -> Registry {
        Registry {
            factories: Arc::new(self.factories),
            catalog: Catalog::new(self.registered),
            demands: Vec::new(),
            on_absent: None,
            reported: None,
        }
    }
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.schemes()).finish()
    }
}

impl fmt::Debug for RegistryBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.factories.keys()).finish()
    }
}
