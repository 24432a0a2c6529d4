//! The suite's harness for a record store in memory.

use std::sync::Arc;

use leasehold_conformance::{Fault, FaultInjector, Gate, Gated, Harness};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, LeaseName, async_trait};

use crate::support::Memory;

#[async_trait]
impl Harness for Memory {
    fn name(&self) -> &'static str {
        self.options.name
    }

    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        Ok(Arc::new(Memory::connect(self, context, None).await?))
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
        Ok(Box::new(Memory { options: self.options.clone(), contents: Arc::default() }))
    }
}

#[async_trait]
impl Gated for Memory {
    async fn connect_gated(
        &self,
        context: BackendContext,
        gate: Gate,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        Ok(Arc::new(Memory::connect(self, context, Some(gate)).await?))
    }
}

#[async_trait]
impl FaultInjector for Memory {
    fn offers(&self, fault: Fault) -> Result<(), &'static str> {
        match fault {
            Fault::LoseRecord | Fault::LoseNextReply | Fault::CorruptRecord => Ok(()),
            _ => Err("the store has no server"),
        }
    }

    async fn inject(&self, fault: Fault, name: &LeaseName) -> Result<(), String> {
        let (mut contents, key) = (self.contents.lock(), format!("lease/{}", name.as_str()));
        match fault {
            Fault::LoseNextReply => drop(contents.lose_reply.insert(key)),
            Fault::CorruptRecord => drop(contents.records.insert(key, ("foreign".into(), b"{}".to_vec()))),
            _ => drop(contents.records.remove(&key)),
        }
        Ok(())
    }
}
