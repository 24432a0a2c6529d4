//! Integration tests of the default tier that start real servers.

#[path = "../common/mod.rs"]
mod common;

mod any_store;
mod conformance;
mod cron_page;
mod etcd;
mod finishing;
mod migration_mistakes;
mod migration_page;
mod mysql;
mod outages;
mod quorum;
mod reading;
mod record_cli;
mod scans;
