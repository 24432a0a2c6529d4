//! The lease protocol: records, grants, renewals, releases and cleanup.

pub(crate) mod calls;
mod convert;
mod group;
mod readers;
pub(crate) mod record;
mod shared;
pub(crate) mod upkeep;
