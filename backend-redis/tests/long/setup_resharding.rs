//! A cluster in the middle of a resharding, and one that prefers host names.

use std::time::Duration;

use leasehold_core::{Attempt, ErrorKind, Examine, FencedStore, Released, RenewAnswer, Watchdog};
use leasehold_redis::{Address, RedisBackend, RedisConfig};
use leasehold_testkit::redis::{RedisCluster, RedisOptions, RedisServer};

use crate::support::*;

const NEVER_DOWN: Duration = Duration::from_secs(60);

async fn connect(node: &RedisServer, watchdog: &Watchdog) -> RedisBackend {
    let nodes = vec![("127.0.0.1".to_owned(), node.port())];
    let config = RedisConfig::new(Address::Cluster { nodes, encrypted: false });
    RedisBackend::connect(config, watchdog.context()).await.expect("connect")
}

/// The migration stops at every stage, with the two keys of a name moved in either order.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn a_half_moved_slot_keeps_its_holder_and_grants_no_second() {
    let cluster =
        RedisCluster::start(&RedisOptions::new(), 3, NEVER_DOWN).expect("apt-get install redis-server");
    let watchdog = Watchdog::start().expect("a watchdog");
    let (holder, rival) =
        (connect(&cluster.nodes()[0], &watchdog).await, connect(&cluster.nodes()[1], &watchdog).await);
    for (text, order) in [("a", ['l', 'f']), ("b", ['f', 'l'])] {
        let (held, lease) = (grant(&holder, text, TTL).await, key(text, 'l'));
        let from = cluster.primary_of(&lease);
        let to =
            cluster.nodes()[..3].iter().find(|node| node.port() != from.port()).expect("another primary");
        let id = |node: &RedisServer| node.must(["CLUSTER", "MYID"]).text().expect("an id");
        let slot = from.must(["CLUSTER", "KEYSLOT", &lease]).integer().expect("a slot").to_string();
        to.must(["CLUSTER", "SETSLOT", &slot, "IMPORTING", &id(from)]);
        from.must(["CLUSTER", "SETSLOT", &slot, "MIGRATING", &id(to)]);
        for moved in 0..=2 {
            if moved > 0 {
                from.must([
                    "MIGRATE",
                    "127.0.0.1",
                    &to.port().to_string(),
                    &key(text, order[moved - 1]),
                    "0",
                    "5000",
                ]);
            }
            let stage = format!("{:?} moved", &order[..moved]);
            assert!(matches!(renew(&holder, &held).await, RenewAnswer::Renewed { .. }), "{stage}");
            match try_attempt(&rival, &request(text, TTL)).await {
                Ok(Attempt::Held(seen)) => {
                    assert_eq!(seen.holder.map(|by| by.token), Some(held.token), "{stage}")
                }
                Err(error) => {
                    assert!(moved < 2 && error.kind() == ErrorKind::Unavailable, "{stage}: {error}")
                }
                Ok(granted) => panic!("{stage}: {granted:?}"),
            }
        }
        let found = holder.examine().await.expect("examined");
        assert!(found.iter().any(|finding| finding.diagnosis.id == "LH208"), "{found:?}");

        assert!(matches!(release(&holder, &held).await, Released::Released));
        let next = grant(&rival, text, TTL).await;
        assert!(next.token > held.token);
        assert!(matches!(renew(&holder, &held).await, RenewAnswer::Lost(_)));
        rival.put(&name(text), "k", b"v", next.token).await.expect("written");
        assert_eq!(rival.get(&name(text), "k").await.expect("read").expect("a value").value, b"v");

        for node in [to, from] {
            node.must(["CLUSTER", "SETSLOT", &slot, "NODE", &id(to)]);
        }
        assert!(matches!(renew(&rival, &next).await, RenewAnswer::Renewed { .. }));
        refusal(&holder, text, TTL).await;
    }
}

/// The same with the record and the list of its readers.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn a_half_moved_slot_keeps_its_readers() {
    let cluster =
        RedisCluster::start(&RedisOptions::new(), 3, NEVER_DOWN).expect("apt-get install redis-server");
    let watchdog = Watchdog::start().expect("a watchdog");
    let backend = connect(&cluster.nodes()[0], &watchdog).await;
    for (text, order) in [("a", ['l', 'r']), ("b", ['r', 'l'])] {
        let (mut readers, lease) = (Vec::new(), key(text, 'l'));
        for ttl in [TTL * 4, TTL, TTL] {
            readers.push(granted(&backend, &reading(text, ttl)).await);
        }
        let from = cluster.primary_of(&lease);
        let to =
            cluster.nodes()[..3].iter().find(|node| node.port() != from.port()).expect("another primary");
        let id = |node: &RedisServer| node.must(["CLUSTER", "MYID"]).text().expect("an id");
        let slot = from.must(["CLUSTER", "KEYSLOT", &lease]).integer().expect("a slot").to_string();
        to.must(["CLUSTER", "SETSLOT", &slot, "IMPORTING", &id(from)]);
        from.must(["CLUSTER", "SETSLOT", &slot, "MIGRATING", &id(to)]);
        assert!(matches!(release(&backend, &readers[2]).await, Released::Released));
        for what in order {
            let (port, moved) = (to.port().to_string(), key(text, what));
            assert!(matches!(renew(&backend, &readers[1]).await, RenewAnswer::Renewed { .. }), "{moved}");
            if what == 'l' {
                let left = from.must(["PTTL", &lease]).integer().expect("a number");
                assert!(
                    u128::from(left.unsigned_abs()) > TTL.as_millis(),
                    "the longest reader has {left} ms"
                );
            }
            from.must(["MIGRATE", "127.0.0.1", &port, &moved, "0", "5000"]);
            assert!(matches!(renew(&backend, &readers[2]).await, RenewAnswer::Lost(_)), "{moved}");
        }
        for reader in &readers[..2] {
            assert!(matches!(renew(&backend, reader).await, RenewAnswer::Renewed { .. }));
            assert!(matches!(release(&backend, reader).await, Released::Released));
        }
        assert_eq!(to.must(["CLUSTER", "COUNTKEYSINSLOT", &slot]).integer(), Some(0));
    }
}

/// As behind NAT: nothing listens at the announced IP address.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn the_preferred_endpoint_type_is_used() {
    let options =
        RedisOptions::new().config("cluster-enabled", "yes").config("cluster-announce-ip", "127.0.0.2");
    let node = options.start().expect("apt-get install redis-server");
    // Redis 6.2 has no preference.
    if node.command(["CONFIG", "SET", "cluster-announce-hostname", "localhost"]).expect("answered").is_error()
    {
        return;
    }
    node.must(["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    node.must(["CONFIG", "SET", "cluster-require-full-coverage", "no"]);
    let serves = async || node.must(["CLUSTER", "INFO"]).text()?.contains("cluster_state:ok").then_some(());
    until("the node serves", TTL, serves).await;
    let watchdog = Watchdog::start().expect("a watchdog");
    for preferred in ["hostname", "unknown-endpoint"] {
        node.must(["CONFIG", "SET", "cluster-preferred-endpoint-type", preferred]);
        grant(&connect(&node, &watchdog).await, preferred, TTL).await;
    }
}
