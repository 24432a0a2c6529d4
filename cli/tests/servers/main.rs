//! Integration tests of the default tier that start real servers.

#[path = "../common/mod.rs"]
mod common;
#[path = "../forgetting/mod.rs"]
mod forgetting;
#[path = "../incident/mod.rs"]
mod incident;

mod any_store;
mod conformance;
mod cron_page;
mod etcd;
mod fencing_page;
mod finishing;
mod incident_judge;
mod incidents;
mod libpq_environment;
mod migration_connections;
mod migration_mistakes;
mod migration_page;
mod mysql;
mod operators;
mod outages;
mod passing_errors;
mod quorum;
mod reading;
mod record_cli;
mod recovery;
mod redis_urls;
mod round_trips;
mod scans;
mod stored;
mod stuck_page;
mod timeouts;
mod top;
mod watch;
