//! Removes records that nobody needs: from a whole store on request, or in the bounded steps that clients take by themselves.

pub(super) mod collect;
pub(crate) mod step;

pub use collect::GarbageReport;
