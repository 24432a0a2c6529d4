//! Access to the fenced values in which locks keep their records.

use crate::{BackendError, Effect, ErrorKind, FencedStore, LeaseClient, LeaseName};

impl LeaseClient {
    /// The store's fenced values, which `what` needs.
    pub(super) fn values_for(&self, what: &str) -> Result<&dyn FencedStore, BackendError> {
        self.backend().facets().fenced.ok_or_else(|| {
            let message = format!(
                "{what} needs fenced values, which this store lacks; nothing was written. Use another store"
            );
            self.unsupported("acquire", &message)
        })
    }

    pub(super) fn unreadable(&self, record: &LeaseName) -> BackendError {
        let message = "the record was written by a newer version or by another program; nothing was granted";
        // why: the record was only read.
        BackendError::new(ErrorKind::Corrupt, Effect::None, self.profile().name, "acquire", message)
            .with_name(record)
    }
}
