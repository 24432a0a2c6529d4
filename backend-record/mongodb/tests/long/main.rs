//! Setup mistakes, logins, TLS, request counts and failovers, on real servers.

mod combined;
mod logins;
mod passing;
mod replication;
mod requests;
mod sharded;
mod unproven;
mod weakened;

use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::Duration;

use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Effect, ErrorKind, Grant, LeaseBackend, OwnerId, Watchdog,
};
use leasehold_mongodb::MongodbConfig;
use leasehold_record::RecordBackend;

static WATCHDOG: LazyLock<Watchdog> = LazyLock::new(|| Watchdog::start().expect("a watchdog"));
const PATIENCE: Duration = Duration::from_secs(20);

fn config(server: SocketAddr, namespace: &str) -> MongodbConfig {
    let mut config = MongodbConfig::new("127.0.0.1", server.port());
    (config.database, config.namespace) = (Some("app".to_owned()), namespace.to_owned());
    (config.connect_timeout, config.op_timeout) = (PATIENCE, PATIENCE);
    config
}

async fn connect(config: &MongodbConfig) -> Result<RecordBackend, BackendError> {
    leasehold_mongodb::connect(config.clone(), WATCHDOG.context()).await
}

fn request(name: &str) -> AcquireRequest {
    let name = name.parse().expect("a name");
    AcquireRequest::new(name, OwnerId::random(), Duration::from_secs(600), WATCHDOG.context().now())
}

async fn grant(backend: &RecordBackend, name: &str) -> Grant {
    match backend.acquire(&request(name)).await {
        Ok(Attempt::Granted(grant)) => grant,
        other => panic!("expected a grant of {name}, got {other:?}"),
    }
}

/// What `doctor` finds in the store, as `ID: DETAIL`.
async fn findings(backend: &RecordBackend) -> Vec<String> {
    let findings = backend.facets().examine.expect("offered").examine().await.expect("examined");
    findings.iter().map(|finding| format!("{}: {}", finding.diagnosis.id, finding.detail)).collect()
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, BackendError>, kind: ErrorKind, advice: &str) {
    let error = result.expect_err(advice);
    assert_eq!((error.kind(), error.effect()), (kind, Effect::None), "{error}");
    assert!(error.message().contains(advice), "{error}");
}
