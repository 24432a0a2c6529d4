//! The lease protocol: records, grants, renewals, releases and cleanup.

pub(crate) mod calls;
pub(crate) mod record;
pub(crate) mod upkeep;
pub(crate) mod upkeep_state;
