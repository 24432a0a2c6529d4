//! A deterministic simulation of leasehold's own client, watchdog, guard and locks.
//!
//! Only three things are doubles: the clock, the way to the store with the store behind it, and the process. A run
//! is one seed of one [`Scenario`]: it draws a plan of what goes wrong, lets processes contend through it in virtual
//! time, and checks the history of what everybody believed. The same seed gives the same run.
//!
//! What a run shows is worth as much as what happened in it: see [`Counts`] and [`Scenario::missing`].

// What both scenarios use.
mod clock;
mod cluster;
mod counts;
mod faults;
mod net;
mod plan;
mod process;
mod search;

// The scenario `leases`.
mod judge;
mod link;
mod run;
mod store;
mod work;

// The store of `records` and `waiting-records`, which are `leases` and `waiting` through the record layer.
mod records;
// Its failovers in `replicated` and `waiting-replicated`.
mod audit;
mod replicas;

// The scenarios `standby` and `crowd`, on that store.
mod crowd;
mod standby;

// The scenarios `waiting` and `failover`.
mod waiting;

// The scenario `recovery`, on a store that forgets.
mod recovery;

pub use counts::Counts;
pub use records::StoreDefect;
pub use recovery::simulate_recovery;
pub use search::{Outcome, Scenario, search};
pub use waiting::{Load, Modes, Wrap, simulate_behind, simulate_on_records, simulate_on_replicas};
