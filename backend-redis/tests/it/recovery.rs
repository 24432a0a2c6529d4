//! The recovery delay: what a client grants after its server has restarted or failed over.

use std::time::{Duration, Instant};

use leasehold_core::{
    AcquireError, Examine, LeaseBackend, LeaseClient, Settings, TryAcquire, Wait, Watchdog,
};
use leasehold_redis::{Address, RedisBackend, RedisConfig, Secret};
use leasehold_testkit::redis::{Keep, Persistence, RedisCluster, RedisOptions, RedisSentinels, RedisServer};

use crate::support::*;

const SHORT: Duration = Duration::from_secs(3);
/// Longer than a test on a busy machine, so that a delay cannot pass unseen.
const LONG: Duration = Duration::from_secs(600);
const SOON: Duration = Duration::from_secs(30);

fn start(persistence: Persistence) -> RedisServer {
    RedisOptions::new().persistence(persistence).start().expect("apt-get install redis-server")
}

fn watchdog() -> Watchdog {
    Watchdog::start().expect("a watchdog")
}

async fn connect(config: &RedisConfig, watchdog: &Watchdog) -> LeaseClient {
    let connected = async || RedisBackend::connect(config.clone(), watchdog.context()).await.ok();
    LeaseClient::new(until("connected", SOON, connected).await.0, watchdog)
}

/// Whether a free name is refused because of the delay. Other errors pass with the event.
async fn is_delayed(client: &LeaseClient, text: &str) -> bool {
    let answered = async || match client.try_acquire(&name(text), &Settings::new().ttl(LONG)).await {
        Ok(TryAcquire::Granted(lease)) => lease.release().await.ok().map(|_| false),
        Ok(_) => None,
        Err(AcquireError::Backend(error)) => error.recovers_in().map(|_| true),
        Err(error) => panic!("{error}"),
    };
    until("a grant or the delay", SOON, answered).await.0
}

async fn in_step(primary: &RedisServer, replica: &RedisServer) {
    let offset = |server: &RedisServer| server.info("replication")["master_repl_offset"].clone();
    replica.wait_linked();
    until("the replica has everything", SOON, async || (offset(primary) == offset(replica)).then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_from_a_snapshot_delays_a_new_client_for_its_ttl() {
    let (server, watchdog) = (start(Persistence::Snapshot), watchdog());
    let config = config(server.addr());
    assert!(!is_delayed(&connect(&config, &watchdog).await, "n").await, "a new local server");
    server.must(["SAVE"]);
    let killed = Instant::now();
    server.restart(Keep::Data).expect("restarted");

    let client = connect(&config, &watchdog).await;
    assert!(is_delayed(&client, "n").await);
    let settings = Settings::new().ttl(SHORT);
    let _lease = client.acquire(&name("m"), &settings, Wait::AtMost(SOON)).await.expect("granted");
    assert!(killed.elapsed() >= SHORT, "granted after {:?}", killed.elapsed());

    let mut fenced = config.clone();
    fenced.recovery_delay = false;
    assert!(!is_delayed(&connect(&fenced, &watchdog).await, "n").await);
    let backend = RedisBackend::connect(fenced, watchdog.context()).await.expect("connected");
    let found = backend.examine().await.expect("examined");
    assert!(found.iter().any(|finding| finding.diagnosis.id == "LH211"), "{found:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connected_client_notices_an_emptied_server_and_tells_the_others() {
    let (server, watchdog) = (start(Persistence::Off), watchdog());
    let client = connect(&config(server.addr()), &watchdog).await;
    assert!(!is_delayed(&client, "n").await);
    server.restart(Keep::Nothing).expect("restarted");
    assert!(is_delayed(&client, "n").await);
    assert!(is_delayed(&connect(&config(server.addr()), &watchdog).await, "n").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_server_that_shows_that_it_syncs_each_write_restarts_without_a_delay() {
    let synced = || RedisOptions::new().persistence(Persistence::AppendAlways);
    for (what, options, is_expected) in [
        ("always", synced(), false),
        ("not during a rewrite", synced().config("no-appendfsync-on-rewrite", "yes"), true),
        ("hidden settings", synced().user("default", "", "nopass ~* &* +@all -config"), true),
        ("every second", RedisOptions::new().persistence(Persistence::AppendEverySecond), true),
    ] {
        let (server, watchdog) = (options.start().expect("a server"), watchdog());
        let client = connect(&config(server.addr()), &watchdog).await;
        assert!(!is_delayed(&client, "n").await, "{what}");
        server.restart(Keep::Data).expect("restarted");
        assert_eq!(is_delayed(&client, "n").await, is_expected, "{what}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_replica_is_no_event_and_a_restart_is_no_promotion() {
    let (server, watchdog) = (start(Persistence::Snapshot), watchdog());
    let config = config(server.addr());
    assert!(!is_delayed(&connect(&config, &watchdog).await, "n").await);
    let replica = RedisOptions::new().replica_of(server.addr()).start().expect("a replica");
    replica.wait_linked();
    let mut careful = config.clone();
    (careful.wait_replicas, careful.namespace) = (1, name("careful"));
    for config in [&config, &careful] {
        assert!(!is_delayed(&connect(config, &watchdog).await, "n").await);
    }

    // The replica copies the restarted primary, so waiting for it has saved nothing.
    server.must(["SAVE"]);
    server.restart(Keep::Data).expect("restarted");
    in_step(&server, &replica).await;
    assert!(is_delayed(&connect(&careful, &watchdog).await, "n").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promotion_delays_unless_the_replica_was_waited_for() {
    let (old, watchdog) = (start(Persistence::Off), watchdog());
    let new = RedisOptions::new().replica_of(old.addr()).start().expect("a replica");
    new.wait_linked();
    let of = |server: &RedisServer, wait_replicas: u32| {
        let mut config = config(server.addr());
        (config.wait_replicas, config.namespace) = (wait_replicas, name(&wait_replicas.to_string()));
        config
    };
    for wait_replicas in [0, 1] {
        assert!(!is_delayed(&connect(&of(&old, wait_replicas), &watchdog).await, "n").await);
    }
    in_step(&old, &new).await;
    new.must(["REPLICAOF", "NO", "ONE"]);
    old.must(["REPLICAOF", "127.0.0.1", &new.port().to_string()]);
    old.wait_linked();
    assert!(is_delayed(&connect(&of(&new, 0), &watchdog).await, "n").await);
    assert!(!is_delayed(&connect(&of(&new, 1), &watchdog).await, "n").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promotion_delays_whatever_happens_before_a_client_notices_it() {
    for what in ["its statistics are reset", "it restarts", "its primary has crashed"] {
        let (old, watchdog) = (start(Persistence::Snapshot), watchdog());
        let new = RedisOptions::new().persistence(Persistence::Snapshot).replica_of(old.addr());
        let new = new.start().expect("a replica");
        new.wait_linked();
        let mut config = config(old.addr());
        config.wait_replicas = 1;
        assert!(!is_delayed(&connect(&config, &watchdog).await, "n").await, "{what}");
        in_step(&old, &new).await;
        match what {
            "it restarts" => {
                new.must(["SAVE"]);
                old.kill();
                new.restart(Keep::Data).expect("restarted");
            }
            "its primary has crashed" => {
                old.must(["SAVE"]);
                old.restart(Keep::Data).expect("restarted");
                old.must(["SET", "later", "1"]);
                in_step(&old, &new).await;
            }
            _ => {}
        }
        new.must(["REPLICAOF", "NO", "ONE"]);
        if what == "its statistics are reset" {
            new.must(["CONFIG", "RESETSTAT"]);
        }
        let client = connect(&crate::support::config(new.addr()), &watchdog).await;
        let Err(AcquireError::Backend(error)) =
            client.try_acquire(&name("n"), &Settings::new().ttl(LONG)).await
        else {
            panic!("no delay if {what}")
        };
        assert!(error.recovers_in().is_some(), "{what}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_outlives_a_demotion_shows_the_next_promotion() {
    let (server, other, watchdog) = (start(Persistence::Off), start(Persistence::Off), watchdog());
    let backend = RedisBackend::connect(config(server.addr()), watchdog.context()).await.expect("connected");
    let held = grant(&backend, "held", TTL).await;
    let client = LeaseClient::new(backend.clone(), &watchdog);
    assert!(!is_delayed(&client, "n").await);
    // The other server has a lease of that name, so that the renewal tries to write.
    let record = server.must(["GET", &key("held", 'l')]).text().expect("a record");
    other.must(["SET", &key("held", 'l'), &record]);
    server.must(["REPLICAOF", "127.0.0.1", &other.port().to_string()]);
    server.wait_linked();
    try_renew(&backend, &held).await.expect_err("a replica");
    server.must(["REPLICAOF", "NO", "ONE"]);

    let connects = backend.counters().connects;
    assert!(is_delayed(&client, "n").await);
    assert_eq!(backend.counters().connects, connects, "the danger: no handshake has shown it");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_by_sentinels_delays() {
    let all = RedisSentinels::start(&RedisOptions::new(), 1, LONG).expect("apt-get install redis-server");
    let sentinels = all.addrs().iter().map(|addr| (addr.ip().to_string(), addr.port())).collect();
    let primary = RedisSentinels::NAME.to_owned();
    let (config, watchdog) =
        (RedisConfig::new(Address::Sentinel { sentinels, primary, encrypted: false }), watchdog());
    let client = connect(&config, &watchdog).await;
    assert!(!is_delayed(&client, "n").await);
    all.fail_over();
    all.primary();
    assert!(is_delayed(&client, "n").await);
    assert!(is_delayed(&connect(&config, &watchdog).await, "n").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_in_a_cluster_delays_the_names_of_that_node() {
    let cluster = RedisCluster::start(&RedisOptions::new(), 2, LONG).expect("apt-get install redis-server");
    let nodes = cluster.addrs().iter().map(|addr| (addr.ip().to_string(), addr.port())).collect();
    let (config, watchdog) = (RedisConfig::new(Address::Cluster { nodes, encrypted: false }), watchdog());
    let (old, client) = (cluster.primary_of("{a}"), connect(&config, &watchdog).await);
    assert_ne!(old.port(), cluster.primary_of("{b}").port());
    assert!(!is_delayed(&client, "a").await && !is_delayed(&client, "b").await);
    let new = cluster.replica_of(old);
    in_step(old, new).await;
    old.kill();
    new.must(["CLUSTER", "FAILOVER", "TAKEOVER"]);
    for client in [client, connect(&config, &watchdog).await] {
        assert!(is_delayed(&client, "a").await && !is_delayed(&client, "b").await);
    }
}

#[tokio::test]
async fn the_handshake_brings_the_note_under_the_minimal_acl() {
    let fixture = least_privileged().await;
    assert!(!is_delayed(&LeaseClient::new(fixture.backend.clone(), &fixture.watchdog), "n").await);
    let mut config = config(fixture.server.addr());
    (config.user, config.password) = (Some("app".to_owned()), Some(Secret::new("pw")));
    let backend = RedisBackend::connect(config, fixture.watchdog.context()).await.expect("connected");
    let seen = backend.facets().forgetful.and_then(|store| store.incarnation(&name("n"))).expect("seen");
    assert!(matches!(seen.note, Some(Some(_))) && !seen.survives_restart, "{seen:?}");

    let before = backend.counters().requests;
    let client = LeaseClient::new(backend.clone(), &fixture.watchdog);
    let _lease = client.lock("m").try_acquire().await.expect("granted");
    assert_eq!(backend.counters().requests, before + 1);
}
