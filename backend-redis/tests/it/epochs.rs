//! A raised epoch survives a crash, or new clients have to bring it.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{
    AcquireError, ErrorKind, LeaseAdmin, LeaseClient, MemoryBackend, Settings, TryAcquire, Watchdog,
};
use leasehold_migrate::{Goal, Migration, Moved, Property};
use leasehold_redis::{Address, RedisBackend, RedisConfig};
use leasehold_testkit::redis::{Keep, Persistence, RedisCluster, RedisOptions};

use crate::support::*;

fn with_snapshots() -> RedisOptions {
    RedisOptions::new().persistence(Persistence::Snapshot).config("save", "3600 1")
}

async fn connect(config: &RedisConfig, watchdog: &Watchdog) -> RedisBackend {
    let mut config = config.clone();
    config.recovery_delay = false;
    until("connected", TTL, async || RedisBackend::connect(config.clone(), watchdog.context()).await.ok())
        .await
        .0
}

async fn raise(config: &RedisConfig, watchdog: &Watchdog) -> u64 {
    let backend = connect(config, watchdog).await;
    let epoch = backend.raise_epoch().await.expect("raised");
    backend.persist_epoch().await.expect("answered");
    epoch
}

/// The epoch of the token that a new client gets. None if it is told to set `min_epoch`.
async fn epoch_granted(config: &RedisConfig, watchdog: &Watchdog, min_epoch: u64) -> Option<u64> {
    let client =
        LeaseClient::open(connect(config, watchdog).await, watchdog, min_epoch).await.expect("opened");
    match client.try_acquire(&name("a"), &Settings::new().ttl(TTL)).await {
        Ok(TryAcquire::Granted(lease)) => {
            let epoch = lease.token().epoch();
            lease.release().await.expect("released");
            Some(epoch)
        }
        Err(AcquireError::Backend(e))
            if e.kind() == ErrorKind::ConfigInvalid && e.message().contains("min_epoch=") =>
        {
            None
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_raised_epoch_survives_a_kill() {
    let appending = |persistence| RedisOptions::new().persistence(persistence);
    for (options, rewrites) in [
        (with_snapshots(), 0),
        (appending(Persistence::AppendEverySecond), 1),
        (appending(Persistence::AppendAlways), 0),
    ] {
        let (server, watchdog) = (options.start().expect("a server"), Watchdog::start().expect("a watchdog"));
        let config = config(server.addr());
        let epoch = raise(&config, &watchdog).await;
        // A kill leaves what the kernel has not synced, so it cannot show this.
        assert_eq!(server.calls("bgrewriteaof"), rewrites);
        server.kill();
        server.restart(Keep::Data).expect("restarted");
        assert_eq!(epoch_granted(&config, &watchdog, 0).await, Some(epoch));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_epoch_that_is_not_durable_has_to_be_in_the_url() {
    let (server, watchdog) =
        (with_snapshots().start().expect("a server"), Watchdog::start().expect("a watchdog"));
    let config = config(server.addr());
    for (fault, cure) in [
        (["CONFIG", "SET", "save", ""], ["CONFIG", "SET", "save", "3600 1"]),
        (["ACL", "SETUSER", "default", "-bgsave"], ["ACL", "SETUSER", "default", "+bgsave"]),
    ] {
        server.must(fault);
        let epoch = raise(&config, &watchdog).await;
        assert_eq!(epoch_granted(&config, &watchdog, epoch - 1).await, None, "{fault:?}");
        assert_eq!(epoch_granted(&config, &watchdog, epoch).await, Some(epoch));
        server.must(cure);
        let epoch = raise(&config, &watchdog).await;
        server.restart(Keep::Data).expect("restarted");
        assert_eq!(epoch_granted(&config, &watchdog, 0).await, Some(epoch), "{cure:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_and_replica_of_a_cluster_has_to_keep_the_epoch() {
    let cluster = RedisCluster::start(&with_snapshots(), 2, Duration::from_secs(600)).expect("a cluster");
    let nodes = cluster.addrs().iter().map(|addr| (addr.ip().to_string(), addr.port())).collect();
    let config = RedisConfig::new(Address::Cluster { nodes, encrypted: false });
    let watchdog = Watchdog::start().expect("a watchdog");
    let epoch = raise(&config, &watchdog).await;
    assert_eq!(epoch_granted(&config, &watchdog, 0).await, Some(epoch));
    assert!(cluster.nodes()[..2].iter().all(|primary| primary.calls("bgsave") > 0));

    // Of the primary that a new client does not ask.
    cluster.nodes()[2].kill();
    connect(&config, &watchdog).await.persist_epoch().await.expect("answered");
    assert_eq!(epoch_granted(&config, &watchdog, 0).await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_epoch_of_a_finished_migration_is_kept_or_demanded() {
    for (options, is_kept) in [(with_snapshots(), true), (RedisOptions::new(), false)] {
        let (server, watchdog) = (options.start().expect("a server"), Watchdog::start().expect("a watchdog"));
        let config = config(server.addr());
        let source = MemoryBackend::new(watchdog.context());
        release(&source, &grant(&source, "a", TTL).await).await;
        let target = Arc::new(connect(&config, &watchdog).await);
        let migration = Migration::new(Arc::new(source), target, watchdog.context()).expect("movable");
        let migration = migration.accepting(Property::ALL);
        while migration.step(Goal::Finish { over_strangers: false }).await.expect("a step") != Moved::Done {}
        let status = migration.status().await.expect("read");
        assert_eq!(status.needs_min_epoch, !is_kept);
        if is_kept {
            server.restart(Keep::Data).expect("restarted");
        }
        assert_eq!(epoch_granted(&config, &watchdog, 0).await, status.min_epoch.filter(|_| is_kept));
    }
}
