//! What is built on exclusive leases and fenced values: locks, elections, periodic jobs, the clean-up, revocation, step logs
//! and supervision.

// First, because the recipes that are built on a lock use its macro.
#[macro_use]
pub(crate) mod lock;

mod accumulated;
pub(crate) mod clean_up;
pub(crate) mod election;
mod force;
pub(crate) mod holders;
pub(crate) mod periodic;
mod reader_notes;
pub(crate) mod revoke;
pub(crate) mod steps;
pub(crate) mod supervise;
mod waiters;
