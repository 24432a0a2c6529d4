//! Integration tests of the default tier.

#[path = "../harness/mod.rs"]
mod harness;
#[path = "../support/mod.rs"]
mod support;

mod bells;
mod both_modes;
mod budget;
mod closing;
mod errors;
mod events;
mod fence;
mod forget;
mod from_sqlx;
mod golden;
mod matrix;
mod modes;
mod observe;
mod priority;
mod queue;
mod reacquire;
mod recovery;
mod schema_changes;
mod secrets;
mod shared_database;
mod standby_away;
mod upgrade;
mod waiters;
