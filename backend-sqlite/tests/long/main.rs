//! Slow tests, run by `cargo xtask test --full` and `--all-setups`.

#[path = "../support/mod.rs"]
mod support;

mod holding;
mod processes;
