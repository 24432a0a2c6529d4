//! Measurements of leasehold beside what it is built on.
//!
//! Every number stands next to the raw client's, measured in the same process in turns, so that a
//! slow machine or a busy neighbour moves both: what counts is the ratio. Counts (allocations, clock
//! readings, requests, writes) do not depend on the machine at all and are also tests.
//!
//! | part | question |
//! |---|---|
//! | [`memory`] | what a lease costs over a map under a lock, in time, allocations and clock readings; what 100,000 [`held`] leases cost in memory and in renewals |
//! | [`sqlite`], [`redis`], [`etcd`], [`zk`], [`postgres`] | what a lease costs over the bare client, alone and among many; how many requests it sends and what the store writes; 10,000 held; handed over between processes ([`beside`]) |
//! | [`peers`] | throughput and fairness under contention, beside other lock libraries; semaphores and readers beside the plain lock |
//! | [`baseline`] | whether an operation costs more requests than it did |

pub mod alloc;
pub mod among;
pub mod baseline;
pub mod beside;
pub mod counting_clock;
pub mod etcd;
pub mod etcd_held;
pub mod handover;
pub mod held;
pub mod machine;
pub mod memory;
mod packets;
pub mod peers;
pub mod place;
pub mod postgres;
pub mod postgres_budget;
pub mod redis;
pub mod report;
pub mod sqlite;
pub mod stats;
pub mod zk;
pub mod zk_connections;
