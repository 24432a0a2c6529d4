//! Slow tests, run by `cargo xtask test --full` and `--all-setups`.

#[path = "../../../dev/testkit/shared/redis_postgres.rs"]
mod shared;
#[path = "../support/mod.rs"]
mod support;

mod advisory;
mod crowd;
mod full_disk;
mod heartbeats;
mod links;
mod native;
mod pooled_modes;
mod pooler;
mod sessions;
mod setup_standby;
mod slow_server;
mod waiting;
