//! Slow tests, run by `cargo xtask test --full` and `--all-setups`.

#[path = "../support/mod.rs"]
mod support;

mod native;
mod setup_failover;
mod setup_resharding;
mod starvation;
mod waiting;
