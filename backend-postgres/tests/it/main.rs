//! Integration tests of the default tier.

#[path = "../support/mod.rs"]
mod support;

mod budget;
mod closing;
mod errors;
mod events;
mod fence;
mod from_sqlx;
mod golden;
mod reacquire;
mod secrets;
mod shared_database;
