//! The current credentials of a backend, and their renewal. One renewal runs at a time, and outlasts the request that started
//! it: otherwise a plugin that is slower than `op_timeout` would never succeed.

use std::io::IsTerminal;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use kube_client::{Client, Config};
use leasehold_backend_common::net::install_crypto_provider;
use leasehold_backend_common::{Errors, timeout};
use leasehold_core::{BackendContext, BackendError, BootTime, ErrorKind};
use leasehold_record::StoreError;
use parking_lot::Mutex;

use crate::config::{KubernetesConfig, PARAMS, STORE};
use crate::kubeconfig::Source;
use crate::login::Login;

/// The server ends a watch after this time, so a connection that is silent for longer is dead.
pub(crate) const WATCH_FOR: Duration = Duration::from_secs(300);
/// The shortest time between two renewals that no rejection has caused.
const PAUSE_MIN: Duration = Duration::from_secs(2);

type Renewal = Shared<BoxFuture<'static, Result<Arc<Login>, String>>>;

/// What the connections of a backend share.
pub(crate) struct Access {
    pub(crate) settings: KubernetesConfig,
    /// As it was at the start. Only its user is ever replaced.
    pub(crate) config: Config,
    context: BackendContext,
    source: Source,
    state: Mutex<State>,
}

struct State {
    login: Arc<Login>,
    renew_at: BootTime,
    renewal: Option<Renewal>,
}

impl State {
    fn of(login: Arc<Login>, now: BootTime) -> Self {
        let renew_at = login.renew_in.map_or(BootTime::MAX, |time| now + time.max(PAUSE_MIN));
        State { login, renew_at, renewal: None }
    }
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
        let (source, mut config) = Source::find(&settings)?;
        // A write that is sent again can report its own success as a conflict.
        config.default_retry = false;
        config.connect_timeout = Some(settings.connect_timeout);
        config.read_timeout = Some(WATCH_FOR + timeout::MAX);
        // Any other input is a job's, and later a terminal is too.
        let login = Login::load(config.clone(), std::io::stdin().is_terminal(), &context)?;
        let state = Mutex::new(State::of(Arc::new(login), context.now()));
        Ok(Access { settings, config, context, source, state })
    }

    /// The current credentials. If they are due, they stay in use while a renewal runs.
    pub(crate) fn login(self: &Arc<Self>) -> Arc<Login> {
        let mut state = self.state.lock();
        if self.context.now() >= state.renew_at {
            drop(self.renew(&mut state));
        }
        Arc::clone(&state.login)
    }

    /// Other credentials than those that the server has rejected, if there are any.
    pub(crate) async fn replace(
        self: &Arc<Self>,
        rejected: &Login,
    ) -> Result<Option<Arc<Login>>, StoreError> {
        let renewal = {
            let mut state = self.state.lock();
            if !state.login.is_same_as(rejected) {
                return Ok(Some(Arc::clone(&state.login)));
            }
            self.renew(&mut state)
        };
        match renewal.await {
            Ok(login) => Ok(Some(login).filter(|login| !login.is_same_as(rejected))),
            // A plugin asks a service of its own, which can be down.
            Err(why) if rejected.is_from_plugin => Err(StoreError::refused(ErrorKind::Unavailable, why)),
            Err(_) => Ok(None),
        }
    }

    pub(crate) async fn client(&self, login: Arc<Login>) -> Result<Client, StoreError> {
        let client = self.context.io().spawn_blocking(move || login.client()).await?;
        client.map_err(|message| StoreError::refused(ErrorKind::ConfigInvalid, message))
    }

    /// Starts a renewal, unless one is running.
    fn renew(self: &Arc<Self>, state: &mut State) -> Renewal {
        let start = || {
            let access = Arc::clone(self);
            let task = self.context.io().spawn_blocking(move || access.renew_blocking());
            task.map(|ended| ended.unwrap_or_else(|error| Err(error.to_string()))).boxed().shared()
        };
        state.renewal.get_or_insert_with(start).clone()
    }

    fn renew_blocking(&self) -> Result<Arc<Login>, String> {
        let mut config = self.config.clone();
        // The credentials of another server must not be sent to this one.
        if let Some(current) = self.source.reread().filter(|it| it.cluster_url == config.cluster_url) {
            config.auth_info = current.auth_info;
        }
        let loaded = Login::load(config, false, &self.context).map(Arc::new);
        let (now, mut state) = (self.context.now(), self.state.lock());
        match &loaded {
            Ok(login) => *state = State::of(Arc::clone(login), now),
            // The old credentials may outlast a file that is being replaced, or a plugin's outage.
            Err(_) => (state.renew_at, state.renewal) = (now + PAUSE_MIN, None),
        }
        loaded
    }
}
