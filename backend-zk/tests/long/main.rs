//! Slow tests, run by `cargo xtask test --full` and `--all-setups`.

#[path = "../support/mod.rs"]
mod support;

mod cluster;
mod native;
mod order;
mod servers;
mod sessions;
mod tls;
