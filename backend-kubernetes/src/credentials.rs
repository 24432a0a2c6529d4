//! The server and the credentials: from a kubeconfig, or from the pod's service account. There is no default address.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::{HeaderValue, Method, Request, Response};
use kube_client::client::Body;
use kube_client::config::{Kubeconfig, KubeconfigError};
use kube_client::{Client, Config, Error};
use leasehold_backend_common::net::install_crypto_provider;
use leasehold_backend_common::{Errors, timeout};
use leasehold_core::{BackendContext, BackendError, ErrorKind};
use leasehold_record::StoreError;

use crate::config::{KubernetesConfig, PARAMS, STORE};
use crate::error::of_transport;

/// The server ends a watch after this time, so a connection that is silent for longer is dead.
pub(crate) const WATCH_FOR: Duration = Duration::from_secs(300);

/// What the connections of a backend share.
pub(crate) struct Access {
    pub(crate) settings: KubernetesConfig,
    pub(crate) config: Config,
    pub(crate) context: BackendContext,
    token_file: Option<PathBuf>,
    /// A credential plugin runs for each new client, which takes too long for a call. So all connections then use one.
    shared: Option<Client>,
    has_detached_read: AtomicBool,
}

impl Access {
    pub(crate) async fn load(
        settings: KubernetesConfig,
        context: &BackendContext,
    ) -> Result<Self, BackendError> {
        install_crypto_provider(&PARAMS)?;
        let own = context.clone();
        let loading = context.io().spawn_blocking(move || Self::load_blocking(settings, own));
        let (kind, message) = match context.timeout(timeout::MAX, loading).await {
            Some(Ok(Ok(access))) => return Ok(access),
            Some(Ok(Err(message))) => (ErrorKind::ConfigInvalid, message),
            Some(Err(error)) if error.is_panic() => (ErrorKind::Other, error.to_string()),
            Some(Err(_)) => (ErrorKind::Closed, "the backend's watchdog has stopped".to_owned()),
            None => (ErrorKind::Timeout, "the kubeconfig's credential plugin did not finish".to_owned()),
        };
        Err(Errors::new(STORE).refused("connect", kind, message))
    }

    fn load_blocking(settings: KubernetesConfig, context: BackendContext) -> Result<Self, String> {
        let mut config = find(&settings)?;
        // A write that is sent again can report its own success as a conflict.
        config.default_retry = false;
        config.connect_timeout = Some(settings.connect_timeout);
        config.read_timeout = Some(WATCH_FOR + timeout::MAX);
        // kube-client neither trims this file, nor reads it again when its token is rejected.
        let (auth, mut shared) = (&mut config.auth_info, None);
        let token_file = auth.token_file.take().map(PathBuf::from);
        if token_file.is_some() {
            (auth.token, auth.exec) = (None, None);
        }
        if auth.exec.is_some() || auth.auth_provider.is_some() {
            shared = Some(client(config.clone())?);
        }
        Ok(Access {
            settings,
            config,
            context,
            token_file,
            shared,
            has_detached_read: AtomicBool::new(false),
        })
    }

    /// A client with connections of its own, if possible.
    pub(crate) async fn client(&self) -> Result<Client, StoreError> {
        let config = self.config.clone();
        match &self.shared {
            Some(client) => Ok(client.clone()),
            None => self.context.io().spawn_blocking(|| client(config)).await?.map_err(invalid),
        }
    }

    /// A plugin renews its token inside a request, and the token is lost if that request is dropped. So one read at a time
    /// outlasts its call: otherwise a plugin that is slower than `op_timeout` would never succeed.
    pub(crate) async fn send(
        self: Arc<Self>,
        client: Client,
        request: Request<Body>,
    ) -> Result<Response<Body>, StoreError> {
        let may_detach = self.shared.is_some() && *request.method() == Method::GET;
        if !may_detach || self.has_detached_read.swap(true, Ordering::Relaxed) {
            return client.send(request).await.map_err(of_transport);
        }
        let access = Arc::clone(&self);
        let reading = self.context.io().spawn(async move {
            let response = access.context.timeout(timeout::MAX, client.send(request)).await;
            access.has_detached_read.store(false, Ordering::Relaxed);
            response
        });
        match reading.await? {
            Some(response) => response.map_err(of_transport),
            None => Err(StoreError::unknown(ErrorKind::Timeout, "the API server did not answer in time")),
        }
    }

    /// The `Authorization` header with the current contents of the token file, if there is one.
    pub(crate) async fn token(&self) -> Result<Option<HeaderValue>, StoreError> {
        let Some(path) = self.token_file.clone() else { return Ok(None) };
        let read = move || {
            let text = std::fs::read_to_string(&path).map_err(|error| error.to_string());
            let header = |text: String| format!("Bearer {}", text.trim()).parse::<HeaderValue>();
            text.and_then(|text| header(text).map_err(|_| "it is not one line".to_owned()))
                .map_err(|why| invalid(format!("cannot use the token file {}: {why}", path.display())))
        };
        let mut header = self.context.io().spawn_blocking(read).await??;
        header.set_sensitive(true);
        Ok(Some(header))
    }
}

fn invalid(message: String) -> StoreError {
    StoreError::refused(ErrorKind::ConfigInvalid, message)
}

/// Looks where kubectl does, in the same order.
fn find(settings: &KubernetesConfig) -> Result<Config, String> {
    let is_named = settings.kubeconfig.is_some()
        || settings.context.is_some()
        || std::env::var_os("KUBECONFIG").is_some_and(|paths| !paths.is_empty());
    let is_absent = |error: &KubeconfigError| match error {
        KubeconfigError::ReadConfig(error, _) => error.kind() == io::ErrorKind::NotFound,
        error => matches!(error, KubeconfigError::FindPath),
    };
    let mut file = match settings.kubeconfig.as_ref().map_or_else(read_default, Kubeconfig::read_from) {
        Err(error) if !is_named && is_absent(&error) => {
            return Config::incluster_env().map_err(|error| {
                format!(
                    "there is no kubeconfig, and no service account of a pod ({error}): set KUBECONFIG, or write \
                     k8s://NAMESPACE?kubeconfig=PATH"
                )
            });
        }
        file => file.map_err(of_kubeconfig)?,
    };
    file.current_context = settings.context.clone().or(file.current_context);
    let proxies: Vec<_> =
        file.clusters.iter().filter_map(|it| it.cluster.as_ref()?.proxy_url.clone()).collect();
    let mut config = Config::try_from(file).map_err(of_kubeconfig)?;
    // Proxies are not supported. One from HTTPS_PROXY is usually meant for other hosts, and kube-client would fail on it.
    config
        .proxy_url
        .take_if(|url| !proxies.iter().any(|own| own.parse().is_ok_and(|own: http::Uri| own == *url)));
    Ok(config)
}

/// kubectl skips the missing files of `KUBECONFIG`, whereas kube-client fails on them.
fn read_default() -> Result<Kubeconfig, KubeconfigError> {
    let paths = std::env::var_os("KUBECONFIG").unwrap_or_default();
    let present = std::env::split_paths(&paths).filter(|path| !matches!(path.try_exists(), Ok(false)));
    let merged = present.map(Kubeconfig::read_from).reduce(|merged, next| merged?.merge(next?));
    merged.unwrap_or_else(Kubeconfig::read)
}

fn of_kubeconfig(error: KubeconfigError) -> String {
    let cause = match error {
        // The parser quotes the file, which has secrets.
        KubeconfigError::Parse(_) => "the kubeconfig is not valid".to_owned(),
        KubeconfigError::LoadContext(_) => "the kubeconfig has no such context".to_owned(),
        error => error.to_string(),
    };
    format!("{cause}: check it with `kubectl config view`, or set the URL's kubeconfig and context")
}

fn client(config: Config) -> Result<Client, String> {
    Client::try_from(config).map_err(|error| match error {
        Error::Auth(_) => crate::error::PLUGIN_FAILED.to_owned(),
        Error::ProxyProtocolDisabled { .. } | Error::ProxyProtocolUnsupported { .. } => {
            "the kubeconfig's proxy-url is not supported: remove it, or connect through `kubectl proxy`"
                .to_owned()
        }
        error => format!("the kubeconfig's certificates or key cannot be used ({error}): replace them"),
    })
}
