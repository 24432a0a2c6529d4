//! Slow tests, run by `cargo xtask test --full`.

#[path = "../moody/mod.rs"]
mod moody;

mod lateness;
