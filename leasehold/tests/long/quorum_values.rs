//! Goal: the fenced values of a quorum behave like those of one store, while nodes lag, fail and lose their data.
//!
//! Method: three real Redis servers, which the tests also read and write directly.

#![cfg(feature = "redis")]

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold::backend::Attempt;
use leasehold::{Effect, ErrorKind, Fenced, FencedStore, FencedValue, LeaseBackend, Watchdog};
use leasehold_conformance::fixtures::{name, release, request, token, try_attempt, until};
use leasehold_testkit::redis::{Keep, RedisServer};

use crate::support;

const PATIENCE: Duration = Duration::from_secs(90);
const HEAD: &str = "quorum/head";
/// Format 1, bank 0, no further chunks; mark 7; `k` = `old` under token 7. Must stay readable for ever.
const GOLDEN: &[u8] = b"\x01\0\0\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x01k\0\0\0\0\0\0\0\x03old";

struct Cluster {
    quorum: Arc<dyn LeaseBackend>,
    servers: Vec<RedisServer>,
    watchdog: Watchdog,
}

fn values(store: &dyn LeaseBackend) -> &dyn FencedStore {
    store.facets().fenced.expect("it keeps fenced values")
}

impl Cluster {
    async fn start(params: &str) -> Self {
        let (watchdog, servers) = (Watchdog::start().expect("threads"), support::redis(3));
        let quorum = support::connect_in(support::redis_quorum(&servers, params), watchdog.context()).await;
        Cluster { quorum: quorum.expect("all are here"), servers, watchdog }
    }

    async fn node(&self, node: usize) -> Arc<dyn LeaseBackend> {
        support::connect_in(self.servers[node].url(), self.watchdog.context()).await.expect("it is here")
    }

    async fn put(&self, key: &str, value: &[u8], under: u64) -> Fenced {
        let put = async || values(&*self.quorum).put(&name("job"), key, value, token(under)).await.ok();
        until("a write", PATIENCE, put).await.0
    }

    async fn get(&self, key: &str) -> Option<Vec<u8>> {
        let get = async || values(&*self.quorum).get(&name("job"), key).await.ok();
        until("a read", PATIENCE, get).await.0.map(|found| found.value)
    }

    async fn head(&self, node: usize) -> Option<FencedValue> {
        values(&*self.node(node).await).get(&name("job"), HEAD).await.expect("answered")
    }

    /// Writes a head to one node alone, in the next round that the node accepts.
    async fn plant(&self, node: usize, head: &[u8]) {
        let round = token(self.head(node).await.map_or(1, |head| head.token.get() + 1));
        let planted = values(&*self.node(node).await).put(&name("job"), HEAD, head, round).await;
        assert_eq!(planted.expect("answered"), Fenced::Accepted);
    }
}

#[tokio::test]
async fn a_write_that_reached_a_minority_does_not_appear_after_the_next_holder_began() {
    let cluster = Cluster::start("max_ttl=60s").await;
    cluster.plant(0, GOLDEN).await;
    cluster.servers[0].kill();
    assert_eq!(cluster.put("other", b"", 8).await, Fenced::Accepted);
    assert_eq!(cluster.get("k").await, None);
    cluster.servers[0].restart(Keep::Data).expect("restarted");
    cluster.servers[2].kill();
    assert_eq!(cluster.get("k").await, None);
    assert!(matches!(cluster.put("k", b"late", 7).await, Fenced::Stale(_)));
}

#[tokio::test]
async fn a_value_that_was_read_once_stays_and_a_newer_format_is_refused() {
    let cluster = Cluster::start("max_ttl=60s").await;
    cluster.plant(0, GOLDEN).await;
    cluster.servers[2].kill();
    assert_eq!(cluster.get("k").await.expect("node 1 has it"), b"old");
    cluster.servers[2].restart(Keep::Data).expect("restarted");
    cluster.servers[0].kill();
    assert_eq!(cluster.get("k").await.expect("the read has repaired node 2"), b"old");
    assert_eq!(cluster.head(1).await.expect("written").value[2..], GOLDEN[2..]);

    cluster.plant(1, &[&[2], &GOLDEN[1..]].concat()).await;
    let error = values(&*cluster.quorum).get(&name("job"), "k").await.expect_err("one node is readable");
    assert!(error.to_string().contains("newer version"), "{error}");
}

#[tokio::test]
async fn a_wiped_node_counts_again_only_with_its_values_restored() {
    let cluster = Cluster::start("max_ttl=3s").await;
    let [wiped, witness, lagging] = &cluster.servers[..] else { panic!("three servers") };
    // Two nodes have the value, and the third has missed it.
    cluster.plant(0, GOLDEN).await;
    cluster.plant(1, GOLDEN).await;
    witness.kill();
    wiped.restart(Keep::Nothing).expect("restarted");
    until("the wiped node is recognised", PATIENCE, async || {
        let read = values(&*cluster.quorum).get(&name("job"), "k").await;
        let error = read.expect_err("two nodes answer, and neither knows the value");
        error.to_string().contains("lost its data").then_some(())
    })
    .await;

    witness.restart(Keep::Data).expect("restarted");
    let alone = cluster.node(0).await;
    until("it votes again", PATIENCE, async || {
        let asked = request("traffic", Duration::from_secs(1));
        if let Ok(Attempt::Granted(grant)) = try_attempt(&*cluster.quorum, &asked).await {
            release(&*cluster.quorum, &grant).await;
        }
        alone.inspect(&name("unused")).await.ok()?.token_floor.filter(|floor| floor.epoch() > 0)
    })
    .await;
    witness.kill();
    assert!(lagging.runs() && cluster.head(0).await.is_some(), "it votes without its values");
    assert_eq!(cluster.get("k").await.expect("restored"), b"old");
    assert!(matches!(cluster.put("k", b"late", 6).await, Fenced::Stale(_)));
}

#[tokio::test]
async fn concurrent_writers_lose_nothing_up_to_the_size_limit() {
    const FITTING: u8 = 15;
    let cluster = &Cluster::start("max_ttl=60s").await;
    let value = |n: u8| vec![n; 64 * 1024];
    let writes = (0..FITTING).map(async |n| cluster.put(&n.to_string(), &value(n), 7).await);
    assert!(join_all(writes).await.iter().all(|answer| *answer == Fenced::Accepted));
    let (error, _) = until("a refusal", PATIENCE, async || {
        let put = values(&*cluster.quorum).put(&name("job"), "more", &value(0), token(7)).await;
        Some(put.expect_err("beyond 1 MiB")).filter(|error| !error.is_retryable())
    })
    .await;
    assert_eq!((error.kind(), error.effect()), (ErrorKind::ConfigInvalid, Effect::None), "{error}");
    for n in 0..FITTING {
        assert!(cluster.get(&n.to_string()).await == Some(value(n)), "value {n} is lost");
    }
}
