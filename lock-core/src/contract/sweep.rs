//! The facet with which clients clean up a store by themselves.

use std::fmt::Debug;
use std::time::Duration;

use async_trait::async_trait;

use crate::{BackendError, BootTime, LeaseName};

/// A store's records, one bounded page at a time. The core decides when to ask, and keeps the cursors. Without this facet,
/// only [`LeaseClient::collect_garbage`](crate::LeaseClient::collect_garbage) removes records.
///
/// A cursor is empty for the first page. Any other one may be days old, and may come from another process.
#[async_trait]
pub trait Sweep: Debug + Send + Sync {
    /// As [`LeaseAdmin::collect_garbage`](crate::LeaseAdmin::collect_garbage), for one page of names. The default suits a
    /// store that keeps nothing of a free name.
    ///
    /// # Errors
    /// Any kind. If the effect is unknown, some records may be gone.
    ///
    /// # Cancel safety
    /// If the future is dropped, some records may be gone. No lease is touched.
    async fn remove_free_names(&self, request: &SweepRequest) -> Result<SweepPage<u64>, BackendError> {
        let _ = request;
        Ok(SweepPage::default())
    }

    /// One page of the [reserved](LeaseName::RESERVED) names that have a high-water mark, in any order. Other names are
    /// ignored. The default suits a store that cannot [remove](crate::LeaseAdmin::forget_fenced) a mark.
    ///
    /// # Errors
    /// Any kind; the effect is always none.
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    async fn reserved_names(&self, cursor: &str) -> Result<SweepPage<Vec<LeaseName>>, BackendError> {
        let _ = cursor;
        Ok(SweepPage::default())
    }

    /// The clock that has to agree before expired keys are deleted.
    ///
    /// # Cancel safety
    /// Dropping the future has no lasting effects.
    async fn clock(&self) -> StoreClock {
        StoreClock::InTokens
    }

    /// What clients do with this facet.
    fn scope(&self) -> SweepScope {
        SweepScope::Server
    }
}

/// Selects a page of [`Sweep::remove_free_names`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SweepRequest {
    /// Where the page starts.
    pub cursor: String,
    /// Names that were granted more recently should stay, because a name with a record is cheaper to acquire.
    pub age: Duration,
    /// A store that needs a request for each removal stops at this time, and returns the same cursor.
    pub until: BootTime,
    /// Whether the store is a node of a quorum.
    pub is_node: bool,
}

/// The result of one page.
#[derive(Clone, Debug, Default)]
pub struct SweepPage<T> {
    /// The names, or the number of removed records.
    pub found: T,
    /// The cursor of the next page, unless this is the last.
    pub next: Option<String>,
}

impl SweepPage<Vec<LeaseName>> {
    /// The page of a store that has returned up to `limit` sorted `keys` after `cursor.max(LeaseName::RESERVED)`.
    pub fn of_sorted(mut keys: Vec<String>, limit: usize) -> Self {
        keys.retain(|key| key.starts_with(LeaseName::RESERVED));
        let next = keys.last().filter(|_| keys.len() >= limit).cloned();
        SweepPage { found: keys.into_iter().filter_map(|key| LeaseName::new(key).ok()).collect(), next }
    }
}

/// How a store tells its wall-clock time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StoreClock {
    /// By the token of a new grant, if it has [value tokens](crate::TokenSource::Value).
    InTokens,
    /// The server has just reported these microseconds since the Unix epoch.
    At(u64),
    /// The server did not report it, so expired keys stay.
    Unknown,
}

/// The kinds of store that the clean-up treats differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SweepScope {
    /// Clients remove all that garbage collection does, and share their position in the store.
    Server,
    /// It grants so fast that free names cannot wait for the timer.
    LocalFile,
    /// It wraps other stores, as a quorum does: only free names go, and the position is not stored.
    Composite,
    /// Other programs own records in it: free names stay, the position is not stored, and no client steps at its exit.
    Guest,
}

impl SweepScope {
    /// Whether clients remove all that garbage collection does, and share their position in the store.
    pub fn is_complete(self) -> bool {
        matches!(self, SweepScope::Server | SweepScope::LocalFile)
    }
}
