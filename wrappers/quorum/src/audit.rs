//! The audit log of a quorum whose nodes have tables for it: written to a majority, and read from one.

use std::collections::HashSet;
use std::sync::Arc;

use leasehold_core::backend::{AuditLog, LeaseBackend, async_trait};
use leasehold_core::{BackendError, ErrorKind, LeaseName};

use crate::backend::QuorumBackend;
use crate::decide::majority;
use crate::nodes::{Nodes, refusal};

const OP: &str = "history";

fn log_of(store: &dyn LeaseBackend) -> Result<&dyn AuditLog, BackendError> {
    store.facets().audit.ok_or_else(|| {
        let message = "this node is not connected, or has no table for the audit log";
        // why: nothing was sent.
        refusal(ErrorKind::Unavailable, OP, message)
    })
}

impl Nodes {
    pub(crate) fn keeps_audit_log(&self) -> bool {
        self.stores.iter().filter(|store| store.facets().audit.is_some()).count()
            >= majority(self.stores.len())
    }
}

#[async_trait]
impl AuditLog for QuorumBackend {
    async fn create(&self) -> Result<(), BackendError> {
        self.refuse_closed(OP)?;
        let responses = self.nodes.broadcast(1, |store| async move { log_of(&*store)?.create().await });
        self.nodes.require_majority(OP, None, responses.await).map(drop)
    }

    async fn append(&self, name: &LeaseName, record: &str) -> Result<(), BackendError> {
        self.refuse_closed(OP)?;
        let record: Arc<str> = record.into();
        let responses = self.nodes.broadcast(1, |store| {
            let (name, record) = (name.clone(), Arc::clone(&record));
            async move { log_of(&*store)?.append(&name, &record).await }
        });
        self.nodes.require_majority(OP, Some(name), responses.await).map(drop)
    }

    /// The longest log keeps its order, and the records that it lacks follow.
    async fn records(&self, prefix: &str) -> Result<Vec<String>, BackendError> {
        self.refuse_closed(OP)?;
        let responses = self.nodes.broadcast(1, |store| {
            let prefix = prefix.to_owned();
            async move { log_of(&*store)?.records(&prefix).await }
        });
        let mut logs = self.nodes.require_read_majority(OP, responses.await)?;
        logs.sort_by_key(|log| std::cmp::Reverse(log.len()));
        let mut seen = HashSet::new();
        Ok(logs.into_iter().flatten().filter(|record| seen.insert(record.clone())).collect())
    }
}
