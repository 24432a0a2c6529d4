//! The conformance suite without `testkit`, which needs Linux.
//!
//! `LEASEHOLD_TEST_DEPLOYMENT` is `memory`, `sqlite`, or the address of a Redis server.

#[path = "../../../conformance-tests/tests/conformance/faults.rs"]
mod faults;
#[path = "../../../conformance-tests/tests/conformance/memory.rs"]
#[expect(dead_code, reason = "only the default deployment runs here")]
mod memory;
#[path = "../../../backend-sqlite/tests/conformance/harness.rs"]
mod sqlite;

use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;

use leasehold::redis::{Address, RedisBackend, RedisConfig};
use leasehold::{BackendContext, BackendError, LeaseBackend};
use leasehold_conformance::{Store, main as suite};

fn main() -> ExitCode {
    match std::env::var("LEASEHOLD_TEST_DEPLOYMENT").unwrap_or_default().as_str() {
        "memory" => suite(|| Box::new(memory::Memory::default())),
        "sqlite" => suite(|| Box::new(sqlite::Sqlite::default())),
        other => {
            let server = other.parse().expect("LEASEHOLD_TEST_DEPLOYMENT is memory, sqlite or IP:PORT");
            suite(move || Box::new(redis(server)))
        }
    }
}

fn redis(server: SocketAddr) -> Store {
    Store::of_any("redis", move |context| connect(context, server))
        .over_tcp(server, connect)
        .reconnecting_with_backoff()
}

async fn connect(context: BackendContext, addr: SocketAddr) -> Result<Arc<dyn LeaseBackend>, BackendError> {
    let config = RedisConfig::new(Address::Tcp { host: addr.ip().to_string(), port: addr.port() });
    Ok(Arc::new(RedisBackend::connect(config, context).await?))
}
