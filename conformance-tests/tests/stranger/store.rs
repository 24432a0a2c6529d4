//! The stranger's store as the suite gets it.

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use leasehold_conformance::{LossyServer, OverTcp, ReplicaSet, Store, Trouble, TroubledServer};
use leasehold_core::backend::{Incarnation, LatestIncarnation};
use leasehold_core::{BackendContext, BackendError, Clock, LeaseBackend, SystemClock, async_trait};

use super::client::{Defect, Stranger};
use super::server;

static SERVER: LazyLock<SocketAddr> = LazyLock::new(|| server::start().expect("a port and a thread"));

async fn at(
    addr: SocketAddr,
    defect: Option<Defect>,
    context: BackendContext,
) -> Result<Arc<dyn LeaseBackend>, BackendError> {
    Ok(Arc::new(Stranger::connect(addr, defect, context).await?))
}

/// With this defect, or none.
pub(crate) fn of(defect: Option<Defect>) -> Store {
    let store = Store::of_any("stranger", move |context| at(*SERVER, defect, context))
        .over_tcp(*SERVER, move |context, addr| at(addr, defect, context))
        .reconnecting_with_backoff()
        .with_replica_set(move || async move { Replicated::start(defect) })
        .with_lossy_server(move || async move { Lossy::start(defect) });
    [Trouble::NewCredentials, Trouble::Throttling, Trouble::UnknownError].into_iter().fold(
        store,
        |store, trouble| {
            store.with_troubled_server(trouble, move || async move { Troubled::start(trouble, defect) })
        },
    )
}

/// A server of its own, whose replica takes over at the same address.
pub(crate) struct Replicated {
    addr: SocketAddr,
    state: Arc<Mutex<server::State>>,
}

impl Replicated {
    pub(crate) fn start(defect: Option<Defect>) -> Result<Self, String> {
        let mut state = server::State::default();
        state.acknowledges_early =
            [(Defect::GrantsBeforeReplicating, "acquire"), (Defect::RenewsBeforeReplicating, "renew")]
                .into_iter()
                .find_map(|(it, call)| (defect == Some(it)).then_some(call));
        let state = Arc::new(Mutex::new(state));
        Ok(Replicated { addr: server::start_with(Arc::clone(&state)).map_err(|e| e.to_string())?, state })
    }
}

#[async_trait]
impl ReplicaSet for Replicated {
    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        at(self.addr, None, context).await
    }

    async fn hold_replication(&self) -> Result<(), String> {
        self.state.lock().map(|mut state| state.hold_replication()).map_err(|e| e.to_string())
    }

    async fn replace_primary(&self) -> Result<(), String> {
        self.state.lock().map(|mut state| state.promote_replica()).map_err(|e| e.to_string())
    }
}

/// A server of its own, which has only the saved records after a restart.
struct Lossy {
    server: Replicated,
    incarnation: Arc<LatestIncarnation>,
    defect: Option<Defect>,
}

impl Lossy {
    fn start(defect: Option<Defect>) -> Result<Self, String> {
        let lossy = Lossy { server: Replicated::start(None)?, incarnation: Arc::default(), defect };
        lossy.become_process("first", Duration::from_secs(3600));
        Ok(lossy)
    }

    fn become_process(&self, process: &str, uptime: Duration) {
        let now = SystemClock.now();
        let mut incarnation = Incarnation::new(process, SystemClock.unix_micros() / 1000, now..now);
        incarnation.uptime = uptime;
        self.incarnation.set(incarnation);
    }
}

#[async_trait]
impl LossyServer for Lossy {
    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let mut client = Stranger::connect(self.server.addr, None, context).await?;
        client.incarnation =
            (self.defect != Some(Defect::HidesRestarts)).then(|| Arc::clone(&self.incarnation));
        Ok(Arc::new(client))
    }

    async fn checkpoint(&self) -> Result<(), String> {
        self.server.state.lock().map(|mut state| state.save()).map_err(|e| e.to_string())
    }

    async fn restart(&self) -> Result<(), String> {
        let mut state = self.server.state.lock().map_err(|e| e.to_string())?;
        state.restart();
        self.become_process("second", Duration::ZERO);
        Ok(())
    }
}

/// A server of its own, which changes its password or refuses every request.
pub(crate) struct Troubled {
    server: Replicated,
    trouble: Trouble,
    password: Arc<tokio::sync::Mutex<String>>,
    defect: Option<Defect>,
}

impl Troubled {
    pub(crate) fn start(trouble: Trouble, defect: Option<Defect>) -> Result<Self, String> {
        Ok(Troubled { server: Replicated::start(None)?, trouble, password: Arc::default(), defect })
    }
}

#[async_trait]
impl OverTcp for Troubled {
    fn server(&self) -> SocketAddr {
        self.server.addr
    }

    async fn connect_at(
        &self,
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let mut client = Stranger::connect(addr, self.defect, context).await?;
        client.password = Some(match self.defect == Some(Defect::KeepsItsPassword) {
            true => Arc::new(self.password.lock().await.clone().into()),
            false => Arc::clone(&self.password),
        });
        Ok(Arc::new(client))
    }
}

#[async_trait]
impl TroubledServer for Troubled {
    async fn begin(&self) -> Result<(), String> {
        let mut state = self.server.state.lock().map_err(|e| e.to_string())?;
        match self.trouble {
            Trouble::NewCredentials => state.password.push('+'),
            Trouble::Throttling => state.refusal = Some("busy"),
            _ => state.refusal = Some("something new"),
        }
        Ok(())
    }

    async fn end(&self) -> Result<(), String> {
        let mut password = self.password.lock().await;
        let mut state = self.server.state.lock().map_err(|e| e.to_string())?;
        state.refusal = None;
        password.clone_from(&state.password);
        Ok(())
    }
}
