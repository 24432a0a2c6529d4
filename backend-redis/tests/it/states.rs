//! Servers in states that pass: loading their data, or a cluster that serves nothing. Real ones, in that state.

use std::sync::Arc;

use leasehold_core::{BackendError, Effect, ErrorKind, RenewAnswer, Watchdog};
use leasehold_redis::{Address, RedisBackend, RedisConfig};
use leasehold_testkit::redis::{RedisOptions, RedisServer, Reply};

use crate::support::*;

async fn connect(config: RedisConfig) -> Result<RedisBackend, BackendError> {
    // Outlives every backend of this process.
    let watchdog = Watchdog::global().expect("a watchdog");
    RedisBackend::connect(config, watchdog.context()).await
}

fn server(options: RedisOptions) -> RedisServer {
    options.start().expect("apt-get install redis-server")
}

/// A server that loads its data answers everybody with LOADING. It is told, nothing is lost by it, and what was held is
/// renewed when it is done.
#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_loads_its_data_is_told() {
    const KEYS: u32 = 2_000;
    // Two seconds to load, in which it looks at its connections after each kilobyte.
    let options = RedisOptions::new()
        .config("enable-debug-command", "yes")
        .config("key-load-delay", "1000")
        .config("loading-process-events-interval-bytes", "1024");
    let server = Arc::new(server(options));
    let backend = connect(config(server.addr())).await.expect("connected");
    let held = grant(&backend, "n", TTL).await;
    server.must(["DEBUG", "POPULATE", &KEYS.to_string(), "filling", "100"]);
    let reloading = std::thread::spawn({
        let server = Arc::clone(&server);
        move || server.must(["DEBUG", "RELOAD"])
    });
    let (error, _) =
        until("a renewal is refused", TTL, async || try_renew(&backend, &held).await.err()).await;
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Unavailable, Effect::None), "{error}");
    assert!(error.message().contains("is loading its data"), "{error}");
    let error = connect(config(server.addr())).await.expect_err("nobody is let in meanwhile");
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Unavailable, Effect::None), "{error}");
    assert!(error.message().contains("is loading its data"), "{error}");
    assert!(!reloading.is_finished(), "it was loading all the time");
    let (answer, _) = until("it is done", TTL, async || try_renew(&backend, &held).await.ok()).await;
    assert!(matches!(answer, RenewAnswer::Renewed { .. }), "{answer:?}");
    reloading.join().expect("reloaded");
}

/// A node of a cluster is refused as such, also where the cluster serves nothing: not as a server that is away for a while.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_is_down_is_told() {
    let node = server(RedisOptions::new().config("cluster-enabled", "yes"));
    let answer = node.command(["SET", "x", "1"]).expect("an answer");
    assert!(matches!(&answer, Reply::Error(said) if said.starts_with("CLUSTERDOWN ")), "{answer:?}");
    let error = connect(config(node.addr())).await.expect_err("refused");
    assert_eq!((error.kind(), error.effect()), (ErrorKind::ConfigInvalid, Effect::None), "{error}");
    assert!(error.message().contains("node of a Redis cluster"), "{error}");
}

/// A cluster that lacks a slot answers CLUSTERDOWN for every key. Calls are retryable errors without effect, and a held
/// lease is renewed when the cluster is back.
#[tokio::test(flavor = "multi_thread")]
async fn clusterdown_is_retryable_and_costs_no_lease() {
    let node = server(RedisOptions::new().config("cluster-enabled", "yes"));
    let becomes = async |state: &str| {
        let is_so = async || node.must(["CLUSTER", "INFO"]).text().filter(|info| info.contains(state));
        until(state, TTL, is_so).await;
    };
    node.must(["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    becomes("cluster_state:ok").await;
    let nodes = vec![(node.addr().ip().to_string(), node.addr().port())];
    let backend =
        connect(RedisConfig::new(Address::Cluster { nodes, encrypted: false })).await.expect("connected");
    let held = grant(&backend, "n", TTL).await;

    node.must(["CLUSTER", "DELSLOTS", "0"]);
    becomes("cluster_state:fail").await;
    for error in [
        try_attempt(&backend, &request("m", TTL)).await.expect_err("the cluster is down"),
        try_renew(&backend, &held).await.expect_err("the cluster is down"),
    ] {
        assert_eq!((error.kind(), error.effect()), (ErrorKind::Unavailable, Effect::None), "{error}");
        assert!(error.is_retryable() && error.message().contains("The cluster is down"), "{error}");
    }

    node.must(["CLUSTER", "ADDSLOTS", "0"]);
    becomes("cluster_state:ok").await;
    assert!(matches!(renew(&backend, &held).await, RenewAnswer::Renewed { .. }));
    grant(&backend, "m", TTL).await;
}

/// A server clock that steps forward expires keys while their holder still believes.
#[tokio::test]
async fn a_holder_whose_keys_expired_early_is_fenced_out() {
    let fixture = Fixture::new().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    // What such a step does: every expiry lies in the past, also that of the name's token floor.
    for key in fixture.keys().iter().filter(|key| fixture.pttl(key) > 0) {
        fixture.server.must(["PEXPIREAT", key, "1"]);
    }
    assert_fenced_out(&fixture.rival().await, &held).await;
}

/// The server cannot tell a deleted key from an expired one, so the holder is not told that it merely expired.
#[tokio::test]
async fn the_loss_of_a_deleted_key_mentions_deletion() {
    let fixture = Fixture::new().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    assert_eq!(fixture.server.must(["DEL", &key("n", 'l')]).integer(), Some(1));
    let RenewAnswer::Lost(cause) = renew(&fixture.backend, &held).await else { panic!("renewed") };
    assert!(cause.to_string().contains("was deleted"), "{cause}");
}
