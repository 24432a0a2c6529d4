//! Durability demands, checked against real servers.

#![cfg(feature = "redis")]

use leasehold::{ConnectError, ErrorKind, Watchdog, connect};
use leasehold_testkit::redis::{Persistence, RedisOptions};

async fn refused(url: &str) -> ConnectError {
    connect(url, &Watchdog::start().expect("threads")).await.expect_err(url)
}

/// A Redis store survives a failover where all replicas are waited for, and is refused where they are not.
#[tokio::test]
async fn redis_survives_a_failover_where_all_replicas_are_waited_for() {
    let options = RedisOptions::new().persistence(Persistence::AppendAlways);
    let primary = options.clone().start().expect("apt-get install redis-server");
    let replica = options.replica_of(primary.addr()).start().expect("a replica");
    replica.wait_linked();
    let url = |params: &str| format!("{}?demand=survives_failover,survives_restart{params}", primary.url());
    let error = refused(&url("")).await;
    assert!(matches!(error, ConnectError::Demand { store: "redis", .. }), "{error}");
    let watchdog = Watchdog::start().expect("threads");
    connect(&url("&wait_replicas=1"), &watchdog).await.expect("its replica is waited for");
    let error = refused(&url("&wait_replicas=2")).await;
    assert_eq!(error.kind(), ErrorKind::Unavailable, "there is one: {error}");
    // A primary that comes back without its last moments makes the replicas forget them.
    primary.must(["CONFIG", "SET", "appendfsync", "everysec"]);
    let error = refused(&url("&wait_replicas=1")).await;
    assert!(matches!(error, ConnectError::Demand { .. }), "{error}");
}
