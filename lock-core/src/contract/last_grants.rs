//! The facet that reveals leases which began and ended between two listings.

use std::fmt::Debug;

use async_trait::async_trait;

use crate::{BackendError, LeaseName, Token};

/// The latest grant of each name, whether it is still held or not. Without this facet, `leasehold watch` sees only the leases
/// that are held when it polls.
#[async_trait]
pub trait LastGrants: Debug + Send + Sync {
    /// The latest grants of the names that start with `prefix`, in any order. A store may omit names whose records were
    /// cleaned up, and names that it has not granted since the previous call.
    ///
    /// # Errors
    /// As [`LeaseAdmin::list`](crate::LeaseAdmin::list).
    ///
    /// # Cancel safety
    /// Dropping the future changes nothing in the store.
    async fn last_grants(&self, prefix: &str) -> Result<Vec<LastGrant>, BackendError>;
}

/// What a store remembers of a name's latest grant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastGrant {
    /// The name.
    pub name: LeaseName,
    /// A number that grows with each grant of the name. Without a `token`, it may also grow while the name is taken.
    pub version: u64,
    /// The grant's token, if the store knows it.
    pub token: Option<Token>,
}

impl LastGrant {
    /// The grant of `name` with `token`.
    pub fn new(name: LeaseName, token: Token) -> Self {
        LastGrant { name, version: token.get(), token: Some(token) }
    }
}
