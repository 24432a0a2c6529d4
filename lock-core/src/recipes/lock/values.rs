//! Access to the fenced values in which locks keep their records.

use crate::{BackendError, Effect, ErrorKind, FencedStore, LeaseClient, LeaseName, Token};

impl LeaseClient {
    /// The store's fenced values, which `what` needs.
    pub(in crate::recipes) fn values_for(&self, what: &str) -> Result<&dyn FencedStore, BackendError> {
        self.backend().facets().fenced.ok_or_else(|| {
            let message = format!(
                "{what} needs fenced values, which this store lacks; nothing was written. Use another store"
            );
            self.unsupported("acquire", &message)
        })
    }

    /// Removes the values and the mark of `name` if the mark equals `mark` and the store can, and returns whether it did.
    pub(in crate::recipes) async fn forget_at(
        &self,
        name: &LeaseName,
        mark: Token,
    ) -> Result<bool, BackendError> {
        let Some(admin) = self.backend().facets().admin else { return Ok(false) };
        self.bounded("forget_fenced", Effect::Unknown, admin.forget_fenced(name, mark)).await
    }

    pub(in crate::recipes) fn unreadable(&self, record: &LeaseName) -> BackendError {
        let message = "the record was written by a newer version or by another program; nothing was granted";
        // why: the record was only read.
        BackendError::new(ErrorKind::Corrupt, Effect::None, self.profile().name, "acquire", message)
            .with_name(record)
    }
}
