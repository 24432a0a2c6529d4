//! Slow tests, run by `cargo xtask test --full` and `--all-setups`.

mod etcd;
mod postgres;
mod redis;
mod zk;
