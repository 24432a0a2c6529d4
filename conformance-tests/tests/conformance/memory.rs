//! The memory backend as a store to be judged.

use std::sync::{Arc, Mutex};

use leasehold_conformance::{Fault, FaultInjector, Gate, Gated, Harness};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, LeaseName, MemoryBackend, async_trait};

use crate::faults::{Breakable, Faults};

#[derive(Default)]
pub(crate) struct Memory {
    store: Mutex<Option<MemoryBackend>>,
    faults: Faults,
    is_exclusive: bool,
}

impl Memory {
    /// A store that grants no permits, so that the client emulates them.
    pub(crate) fn exclusive() -> Self {
        Memory { is_exclusive: true, ..Memory::default() }
    }

    /// A client that reaches each store through `wrap`.
    async fn connect_through(
        &self,
        context: BackendContext,
        wrap: impl Fn(Arc<dyn LeaseBackend>) -> Arc<dyn LeaseBackend>,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let mut store = self.store.lock().expect("no case panics in here");
        let store =
            store.get_or_insert_with(|| MemoryBackend::new(context.clone())).shared_with(context.clone());
        let store = if self.is_exclusive { store.without_permits() } else { store };
        let front = wrap(Arc::new(Breakable { store: store.clone(), faults: self.faults.clone() }));
        #[cfg(leasehold_mutants)]
        let front = wrap(Arc::new(leasehold_core::mutant::Defective::new(store, front, context)));
        Ok(front)
    }
}

#[async_trait]
impl Harness for Memory {
    fn name(&self) -> &'static str {
        if self.is_exclusive { "memory-exclusive" } else { "memory" }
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
        Ok(Box::new(Memory { is_exclusive: self.is_exclusive, ..Memory::default() }))
    }
}

#[async_trait]
impl FaultInjector for Memory {
    fn offers(&self, fault: Fault) -> Result<(), &'static str> {
        match fault {
            Fault::LoseRecord | Fault::LoseNextReply | Fault::CorruptRecord => Ok(()),
            _ => Err("nobody wrote it yet"),
        }
    }

    async fn inject(&self, fault: Fault, name: &LeaseName) -> Result<(), String> {
        let store = self.store.lock().expect("no case panics in here");
        let store = store.as_ref().ok_or("nobody has connected")?;
        match fault {
            Fault::LoseNextReply => self.faults.lose_next_reply(name),
            Fault::CorruptRecord => self.faults.corrupt_record(name),
            _ => store.lose_record(name),
        }
        Ok(())
    }
}

/// Each call is one request, unless a mutant splits it.
#[async_trait]
impl Gated for Memory {
    async fn connect_gated(
        &self,
        context: BackendContext,
        gate: Gate,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        self.connect_through(context, |store| gate.wrap(store)).await
    }
}
