//! Leases on a majority of independent stores, for those who have no store that replicates by itself.
//!
//! ```text
//! acquire ──► n nodes at once ──► a majority grants within the ttl ──► token in the middle ──► valid still? granted
//!                                                    └─ they disagree: written back to a majority first ─┘
//! ```
//!
//! It is the RedLock algorithm, with two faults of it mended: its tokens increase, and a node that has lost its data does
//! not vote.
//!
//! * **Token**: what a majority stores and a majority has not exceeded (`decide.rs`). Where it has to be written back, that
//!   is done by a renewal, which compares the owner: a floor that is raised without looking orders nothing.
//! * **Deadline**: counted from before the first request, and looked at last.
//! * **Failure**: what some nodes have granted is given back at all of them, whenever they answer (`nodes.rs`).
//! * **Renewal**: at all nodes. One that is free is taken again, and counts only while the old deadline is ahead.
//! * **A node that forgot** issues tokens of the epoch in which every store begins, and is not counted (`join.rs`). It votes
//!   again when all is over that it has forgotten, above what a majority of the others stores (`quarantine.rs`).
//! * **Fenced values**: one replicated register for each name (`fenced.rs`).
//!
//! # What can go wrong, and where it is handled
//! * A node is slow or dead: every call to it is a task of its own, and nobody waits for it.
//! * Two clients get half of the nodes each: both are refused, give back what they have, and wait for different times.
//! * A renewal is overtaken by one with a longer ttl, and cuts it when it arrives: the node counts for the shorter one
//!   (`ballot.rs`). Nobody waits for slow nodes, so that a call may still be under way when its answer is given.
//! * Somebody asks again for what it holds, or renews it, in vain: nothing is given back that it may believe in.
//! * A release is on its way when its holder asks again: it goes on under another owner id (`ballot.rs`).
//! * A majority forgets at once: an operator has to tell when everything is over.
//! * A node comes back with an older copy of its data: nothing can tell. It must stay away until the longest ttl in use has
//!   passed.

mod admin;
mod backend;
mod ballot;
pub mod decide;
mod elect;
mod examine;
mod fenced;
mod identity;
mod join;
mod member;
mod nodes;
mod quarantine;
mod renew;
mod snapshot;
mod view;

pub use backend::QuorumBackend;
pub use examine::DIAGNOSES;
pub use member::Member;
