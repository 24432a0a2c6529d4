//! A deterministic simulation of leasehold's own client, watchdog and guard.
//!
//! Only three things are doubles: the clock, the way to the store with the store behind it, and the process. A run
//! is one seed: it draws a plan of what goes wrong, lets processes contend through it in virtual time, and
//! has the [history](leasehold_conformance::history) of what everybody believed judged by the same
//! [checker](leasehold_conformance::checker) as every other test. The same seed gives the same run.
//!
//! What a run shows is worth as much as what happened in it: see [`Counts`] and [`DANGERS`].

mod clock;
mod counts;
mod faults;
mod judge;
mod link;
mod net;
mod plan;
mod process;
mod run;
mod store;
mod work;

pub use counts::Counts;
pub use judge::{DANGERS, missing};
pub use run::{Outcome, search, simulate};
