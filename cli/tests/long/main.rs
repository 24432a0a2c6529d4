//! Slow tests, run by `cargo xtask test --full` and `--all-setups`.

#[path = "../campaign/mod.rs"]
mod campaign;
#[path = "../clusters/mod.rs"]
mod clusters;
#[path = "../common/mod.rs"]
mod common;
#[path = "../forgetting/mod.rs"]
mod forgetting;
#[path = "../incident/mod.rs"]
mod incident;
#[cfg(feature = "postgres")]
#[macro_use]
#[path = "../sabotage/mod.rs"]
mod sabotage;

mod crowd;
mod dashboard;
mod detached;
mod dist;
mod doctor;
mod failovers;
mod history;
mod incidents;
mod kubernetes_pages;
mod migrate;
mod not_released;
mod orders_page;
mod otel;
mod partitions;
mod pipelines_page;
mod postgres;
mod primitives;
mod record_stores;
mod recovery;
mod redis;
mod released;
mod restore;
mod rounds_azure;
mod rounds_etcd;
mod rounds_etcd_cluster;
mod rounds_fleet;
mod rounds_fleet_records;
mod rounds_kubernetes;
mod rounds_migration;
mod rounds_mongodb;
mod rounds_mysql;
mod rounds_postgres;
mod rounds_postgres_advisory;
mod rounds_quorum;
mod rounds_redis;
mod rounds_s3;
mod rounds_sqlite;
mod rounds_zk;
mod setup_faults;
mod setup_incidents;
mod slow_link;
mod stock_servers;
mod top_picture;
mod top_speed;
mod zk;

/// The process that a campaign starts as a job.
#[test]
fn job() {
    campaign::job::play();
}
