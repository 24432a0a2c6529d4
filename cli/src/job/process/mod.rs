//! Processes and signals, as wrapper, guardian and front all need them.

pub(super) mod background;
pub(super) mod caller;
mod inherit;
pub(super) mod kin;
pub(super) mod leftovers;
pub(super) mod proc;
pub(super) mod signals;
pub(super) mod tree;
