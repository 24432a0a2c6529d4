//! The same as `rounds_postgres.rs` on leases that are session-level locks.

#![cfg(feature = "postgres")]

rounds!("advisory");
