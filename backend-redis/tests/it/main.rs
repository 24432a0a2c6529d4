//! Integration tests of the default tier.

#[path = "../support/mod.rs"]
mod support;

mod closing;
mod collection;
mod connections;
mod deployments;
mod epochs;
mod errors;
mod events;
mod from_client;
mod observe;
mod permits;
mod queue;
mod readers;
mod reconnecting;
mod recovery;
mod secrets;
mod states;
mod waiters;
