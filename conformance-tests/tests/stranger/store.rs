//! The stranger's store as the suite gets it.

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock, Mutex};

use leasehold_conformance::{ReplicaSet, Store};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, async_trait};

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
    Store::of_any("stranger", move |context| at(*SERVER, defect, context))
        .over_tcp(*SERVER, move |context, addr| at(addr, defect, context))
        .reconnecting_with_backoff()
        .with_replica_set(move || async move { Replicated::start(defect) })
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
