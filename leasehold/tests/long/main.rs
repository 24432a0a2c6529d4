//! Slow tests, run by `cargo xtask test --full` and `--all-setups`.

#[path = "../support/mod.rs"]
mod support;

mod moving;
mod moving_speed;
mod quorum_speed;
mod quorum_values;
mod setup_rotation;
mod steps;
