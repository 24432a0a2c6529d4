//! Integration tests of the default tier.

#[path = "../support/mod.rs"]
mod support;

mod clocks;
mod closing;
mod fence;
mod files;
mod first_use;
mod limits;
mod native;
mod observe;
mod operators;
mod queue;
mod readers;
mod upgrade;
mod waiters;
mod waiting;
