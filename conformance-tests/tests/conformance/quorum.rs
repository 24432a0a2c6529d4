//! Five memory stores as one store to be judged.

use std::sync::Arc;

use leasehold_conformance::{Fault, FaultInjector, Gate, Gated, Harness};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, LeaseName, MemoryBackend, async_trait};
use leasehold_quorum::QuorumBackend;
use tokio::sync::Mutex;

use crate::faults::{Breakable, Faults};

const NODES: usize = 5;

#[derive(Default)]
pub(crate) struct Quorum {
    nodes: Mutex<Vec<(MemoryBackend, Faults)>>,
}

impl Quorum {
    /// A client that reaches each store through `wrap`.
    async fn connect_through(
        &self,
        context: BackendContext,
        wrap: impl Fn(Arc<dyn LeaseBackend>) -> Arc<dyn LeaseBackend>,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let mut nodes = self.nodes.lock().await;
        if nodes.is_empty() {
            nodes.extend((0..NODES).map(|_| (MemoryBackend::new(context.clone()), Faults::default())));
        }
        let connect = |(store, faults): &(MemoryBackend, Faults)| {
            let store = store.shared_with(context.clone());
            wrap(Arc::new(Breakable { store, faults: faults.clone() }))
        };
        let stores = nodes.iter().map(connect).collect();
        Ok(Arc::new(QuorumBackend::connect(stores, QuorumBackend::MAX_TTL, context).await?))
    }
}

#[async_trait]
impl Harness for Quorum {
    fn name(&self) -> &'static str {
        "quorum"
    }

    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        self.connect_through(context, |store| store).await
    }

    fn on_context_clock(&self) -> bool {
        true
    }

    fn fault(&self) -> Option<&dyn FaultInjector> {
        Some(self)
    }

    fn gated(&self) -> Result<&dyn Gated, &'static str> {
        Ok(self)
    }

    fn isolated(&self, _: &str) -> Result<Box<dyn Harness>, &'static str> {
        Ok(Box::new(Quorum::default()))
    }
}

#[async_trait]
impl FaultInjector for Quorum {
    fn offers(&self, fault: Fault) -> Result<(), &'static str> {
        match fault {
            Fault::LoseRecord | Fault::LoseNextReply | Fault::CorruptRecord => Ok(()),
            _ => Err("nobody wrote it yet"),
        }
    }

    /// A quorum shrugs off what happens to a minority: it happens to all of them.
    async fn inject(&self, fault: Fault, name: &LeaseName) -> Result<(), String> {
        for (store, faults) in self.nodes.lock().await.iter() {
            match fault {
                Fault::LoseNextReply => faults.lose_next_reply(name),
                Fault::CorruptRecord => faults.corrupt_record(name),
                _ => store.lose_record(name),
            }
        }
        Ok(())
    }
}

/// Each call to a node is one request.
#[async_trait]
impl Gated for Quorum {
    async fn connect_gated(
        &self,
        context: BackendContext,
        gate: Gate,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        self.connect_through(context, |store| gate.wrap(store)).await
    }
}
