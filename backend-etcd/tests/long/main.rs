//! Slow tests, run by `cargo xtask test --full` and `--all-setups`.

#[path = "../../../dev/testkit/shared/clock_ahead.rs"]
mod clock_ahead;
#[path = "../scenarios/mod.rs"]
mod scenarios;
#[path = "../support/mod.rs"]
mod support;

mod campaign;
mod cluster;
mod field;
mod limits;
mod liveness;
mod native;
mod order;
mod proxy;
mod safety;
mod scaling;
mod shared;
