//! The lease protocol: records, grants, renewals and releases.

pub(crate) mod advisory;
pub(crate) mod calls;
pub(crate) mod lookout;
pub(crate) mod not_after;
pub(crate) mod overdue;
pub(crate) mod permits;
#[cfg(leasehold_mutants)]
pub(crate) mod planted;
pub(crate) mod readers;
pub(crate) mod record;
pub(crate) mod released;
pub(crate) mod renew;
pub(crate) mod session_calls;
pub(crate) mod sessions;
pub(crate) mod upkeep;
