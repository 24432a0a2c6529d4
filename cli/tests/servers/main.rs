//! Integration tests of the default tier that start real servers.

#[path = "../common/mod.rs"]
mod common;

mod any_store;
mod conformance;
mod doctor;
mod etcd;
mod history;
mod migrate;
mod migration_page;
mod postgres;
mod redis;
