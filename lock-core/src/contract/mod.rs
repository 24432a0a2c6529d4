//! The traits that a store implements, with their requests and responses.

pub(crate) mod admission;
pub(crate) mod audit;
pub(crate) mod backend;
pub(crate) mod convert;
pub(crate) mod examine;
pub(crate) mod incarnation;
pub(crate) mod last_grants;
pub(crate) mod member;
pub(crate) mod movable;
pub(crate) mod observe;
pub(crate) mod profile;
pub(crate) mod request;
pub(crate) mod sweep;
pub(crate) mod waiters;
