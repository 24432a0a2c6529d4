//! Real servers for quorums and migrations.
#![allow(dead_code, unreachable_pub)] // each test binary uses a part of it

pub mod servers;

use std::sync::Arc;

use leasehold::{BackendContext, BackendError, LeaseBackend, Registry};
use leasehold_testkit::redis::{Persistence, RedisOptions, RedisServer};

/// Redis servers that keep their data.
pub fn redis(count: usize) -> Vec<RedisServer> {
    let options = || RedisOptions::new().persistence(Persistence::AppendAlways);
    (0..count).map(|_| options().start().expect("apt-get install redis-server")).collect()
}

/// `redis+quorum:` on these servers, with a parameter or none.
pub fn redis_quorum(servers: &[RedisServer], params: &str) -> String {
    let hosts: Vec<String> = servers.iter().map(|server| server.addr().to_string()).collect();
    format!("redis+quorum://{}?{params}", hosts.join(","))
}

/// As `connect`, for whoever has a context already.
pub async fn connect_in(url: String, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
    let registry = Registry::default();
    let url = url.parse().expect("a URL");
    registry.connect_in(url, context).await.map_err(|error| match error {
        leasehold::ConnectError::Backend(error) => error,
        other => panic!("{other}"),
    })
}
