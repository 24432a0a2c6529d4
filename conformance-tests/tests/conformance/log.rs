//! An audit log for the memory stores, so that those of a quorum and of a migration are tested too.

use std::sync::{Arc, Mutex};

use leasehold_core::{AuditLog, BackendError, LeaseName, async_trait};

/// The records of one store. A case writes far fewer than a log may hold.
#[derive(Clone, Debug, Default)]
pub(crate) struct Log(Arc<Mutex<Vec<(LeaseName, String)>>>);

#[async_trait]
impl AuditLog for Log {
    async fn create(&self) -> Result<(), BackendError> {
        Ok(())
    }

    async fn append(&self, name: &LeaseName, record: &str) -> Result<(), BackendError> {
        self.0.lock().expect("no case panics in here").push((name.clone(), record.to_owned()));
        Ok(())
    }

    async fn records(&self, prefix: &str) -> Result<Vec<String>, BackendError> {
        let records = self.0.lock().expect("no case panics in here");
        let chosen = records.iter().filter(|(name, _)| name.as_str().starts_with(prefix));
        Ok(chosen.map(|(_, record)| record.clone()).collect())
    }
}
