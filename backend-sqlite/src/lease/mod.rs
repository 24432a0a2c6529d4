//! The lease protocol: records, grants, renewals, releases and cleanup.

pub(crate) mod calls;
mod convert;
pub(crate) mod record;
pub(crate) mod upkeep;
pub(crate) mod upkeep_state;
