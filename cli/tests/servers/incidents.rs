//! The shortest row of the incident campaign. `cargo xtask test incidents` has all.

#![cfg(feature = "redis")]

use crate::incident::expected::SHORT;
use crate::incident::server::{Kind, survives};
use crate::incident::stores::redis::Redis;

#[test]
fn ten_seconds_without_redis_cost_no_job() {
    survives::<Redis>(Kind::Refuses, &[SHORT]);
}
