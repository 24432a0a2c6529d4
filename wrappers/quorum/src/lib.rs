//! Leases on a majority of independent stores, for deployments without a replicated store.
//!
//! ```text
//! acquire ──► n nodes at once ──► a majority grants within the ttl ──► the median token ─────► still valid? granted
//!                                                    └─ they disagree: written back to a majority first ─┘
//! ```
//!
//! It is the Redlock algorithm with two fixes: tokens increase, and a node that may have lost data does not vote.
//!
//! * **Token**: a value that a majority stores and a majority has not exceeded (`decide.rs`). If it must be
//!   written back, a renewal does that, because it compares the owner. Raising a floor unconditionally would
//!   not order the grants.
//! * **Deadline**: counted from before the first request, and checked last.
//! * **Failure**: the votes of a failed attempt are released at every node, whenever it responds (`nodes.rs`).
//! * **Renewal**: sent to all nodes. A node where the name is free is reacquired, and counts only if the old
//!   deadline is still ahead.
//! * **Data loss**: an emptied node issues tokens of epoch 0, and a restarted one has a new process ID (`restart.rs`). Neither
//!   counts until the longest TTL has passed and its floor was raised above the others' tokens (`quarantine.rs`).
//! * **Fenced values**: one replicated register for each name (`fenced.rs`).
//! * **Migration**: the quorum is sealed when too few nodes are left unsealed for a majority (`movable.rs`).
//!
//! # Terms
//! | Term | Meaning |
//! |---|---|
//! | node | one of the independent stores |
//! | vote | one node's grant of a name to an owner |
//! | ballot | the votes under one owner ID, and the calls in flight for them |
//! | member | a node that has the quorum's data, and so may vote |
//! | quarantine | the time for which a node that may have lost data does not vote |
//! | grace period | how long a call waits for the slower nodes once a majority has responded |
//!
//! # Failure cases
//! * A node is slow or down: every request to it is a separate task, which no caller waits for.
//! * Two clients get half of the nodes each: both are refused, release their votes, and back off for different times.
//! * A renewal is overtaken by one with a longer TTL, and shortens it on arrival: the node counts for the shorter one
//!   (`ballot.rs`).
//! * A holder's repeated acquire or renewal fails: no vote that it may rely on is released.
//! * A release is in flight when its holder acquires again: the holder continues under another owner ID (`ballot.rs`).
//! * A majority restarts from snapshots: it is readmitted after the longest TTL, with the newest data of any node.
//! * A majority is emptied: the quorum is unavailable until an operator restores or replaces it.
//! * A node is restored from a backup and cannot [report that](Member::restart): keep it offline for the longest TTL.

mod admin;
mod audit;
mod backend;
mod ballot;
pub mod decide;
mod elect;
mod events;
mod examine;
mod fenced;
mod identity;
mod join;
mod last_grants;
mod movable;
mod nodes;
mod quarantine;
mod renew;
mod restart;
mod snapshot;
#[cfg(test)]
mod tests;
mod view;

pub use backend::QuorumBackend;
pub use examine::DIAGNOSES;
#[doc(no_inline)]
pub use leasehold_core::backend::{Member, Restart};
