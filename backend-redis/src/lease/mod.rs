//! The lease protocol: records, grants, renewals and releases.

mod backend;
pub(crate) mod calls;
mod convert;
mod modes;
#[cfg(leasehold_mutants)]
pub(crate) mod planted;
pub(crate) mod record;
pub(crate) mod resharding;
pub(crate) mod scripts;
