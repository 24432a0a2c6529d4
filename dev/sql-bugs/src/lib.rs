//! An ordinary SQL backend with [bugs](Bug) that can be switched on. It tests the conformance suite.
//!
//! The suite's mutants show that each case catches the bug that it was written for. These bugs were written without
//! looking at the cases, so they show what the suite does for the author of a new backend. Without bugs, this backend
//! must pass the whole suite.
//!
//! It uses only the public API: a call reads a row from PostgreSQL, lets [`Record`](leasehold_core::Record) decide, and
//! writes the result by compare-and-swap. Waiters poll.
//!
//! ```sh
//! cargo xtask test --full -p sql-bugs
//! ```
//!
//! To add a bug, name it in `bug.rs` and implement it. Then run the suite with it, and enter a case that fails in
//! `tests/conformance/caught.rs`. If none fails, the suite needs a new case.
//!
//! ```sh
//! LEASEHOLD_TEST_DEPLOYMENT=plain-sql LEASEHOLD_TEST_BUGS=FloorCanFall cargo test -p leasehold-sql-bugs
//! ```

mod admin;
mod backend;
mod bug;
mod error;
mod fenced;
mod leases;
mod movable;
mod pool;
mod rows;

pub use backend::SqlBackend;
pub use bug::Bug;

/// The statements that create the tables. Run them once per database.
pub const SCHEMA: &str = include_str!("schema.sql");
