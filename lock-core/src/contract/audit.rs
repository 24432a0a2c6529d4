//! The table of a store that keeps an audit trail.

use std::fmt::Debug;

use async_trait::async_trait;

use crate::{BackendError, LeaseName};

/// The maximum number of records in an [`AuditLog`], across all names: about 10 MB, like a history file.
pub const AUDIT_RECORDS_MAX: u32 = 50_000;

/// A bounded log of records about leases. The store does not interpret them: `leasehold::history` writes and reads them.
///
/// Errors are those of the [table](crate::LeaseBackend#errors).
#[async_trait]
pub trait AuditLog: Debug + Send + Sync {
    /// Creates the table if it is missing. Call it before the first [`append`](Self::append).
    ///
    /// # Errors
    /// `ConfigInvalid` or `PermissionDenied` if the table may not be created or used; otherwise any kind.
    /// Safe to retry.
    ///
    /// # Cancel safety
    /// If the future is dropped, the table may have been created.
    async fn create(&self) -> Result<(), BackendError>;

    /// Adds a record, and deletes those that are older than the newest [`AUDIT_RECORDS_MAX`].
    ///
    /// # Errors
    /// Any kind. After an unknown effect a retry may add the record twice: readers drop duplicates.
    ///
    /// # Cancel safety
    /// If the future is dropped, the record may have been added.
    async fn append(&self, name: &LeaseName, record: &str) -> Result<(), BackendError>;

    /// Returns the records of the names that start with `prefix`, in arrival order. Empty if the table does
    /// not exist.
    ///
    /// # Errors
    /// Any kind; the effect is always none.
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    async fn records(&self, prefix: &str) -> Result<Vec<String>, BackendError>;
}
