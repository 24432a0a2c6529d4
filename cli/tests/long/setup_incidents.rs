//! The incident campaign on deployments whose primary changes: `cargo xtask test setups -- setup_incidents`.

#![cfg(all(feature = "mysql", feature = "postgres", feature = "redis"))]

mod moving_name;
mod patroni;
