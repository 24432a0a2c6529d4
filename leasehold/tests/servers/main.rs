//! Integration tests of the default tier that start real servers.

#[path = "../support/example.rs"]
mod example;
#[path = "../support/mod.rs"]
mod support;

mod certificates;
mod constructors;
mod demands;
mod fences;
mod finished_orders;
mod own_locks;
mod providers;
mod queues;
mod quorum_servers;
mod tls;
