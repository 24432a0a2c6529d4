//! Primaries that are replaced, by Sentinels and in a cluster: who follows a failover, and what it forgets.

use std::time::Duration;

use leasehold_core::{
    Attempt, Durability, Effect, ErrorKind, LeaseAdmin, LeaseBackend, LeaseClient, LostCause, Page,
    RenewAnswer, Settings, TryAcquire, Watchdog,
};
use leasehold_redis::{Address, RedisBackend, RedisConfig};
use leasehold_testkit::redis::{Keep, Persistence, RedisCluster, RedisOptions, RedisSentinels, RedisServer};

use crate::support::*;

/// How long a primary is silent before it is replaced. A replica that was cut off for ten times as long is not taken.
const DOWN_AFTER: Duration = Duration::from_secs(1);
/// From the moment at which all Sentinels tell the new primary, as docs.md has it: a try that was on its way to the old
/// one (`connect_timeout`, 2 s), the pause behind it (1 s), a Sentinel that hangs (0.5 s), and a busy machine.
const FOLLOWED_WITHIN: Duration = Duration::from_secs(5);
/// A replica is told at once; a busy machine needs its time.
const SOON: Duration = Duration::from_secs(20);

fn start() -> RedisSentinels {
    let options = RedisOptions::new().persistence(Persistence::AppendAlways);
    RedisSentinels::start(&options, 1, DOWN_AFTER).expect("apt-get install redis-server")
}

/// A client of the Sentinels that waits for so many replicas.
async fn connect(all: &RedisSentinels, watchdog: &Watchdog, wait_replicas: u32) -> RedisBackend {
    let sentinels = all.addrs().iter().map(|addr| (addr.ip().to_string(), addr.port())).collect();
    let primary = RedisSentinels::NAME.to_owned();
    let mut config = RedisConfig::new(Address::Sentinel { sentinels, primary, encrypted: false });
    config.wait_replicas = wait_replicas;
    RedisBackend::connect(config, watchdog.context()).await.expect("connect")
}

/// A lease outlives one failover after the other: the primary hangs, is killed, and is replaced in order. Where replicas
/// are waited for, it is renewed as soon as there is one again.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn leases_outlive_failovers() {
    for wait_replicas in [0, 1] {
        let (all, watchdog) = (start(), Watchdog::start().expect("a watchdog"));
        let rival = connect(&all, &watchdog, 0).await;
        let client = LeaseClient::new(connect(&all, &watchdog, wait_replicas).await, &watchdog);
        // Sentinels may need a second vote.
        let settings = Settings::new().ttl(TTL * 2);
        let tried = client.try_acquire(&name("n"), &settings).await.expect("answered");
        let TryAcquire::Granted(lease) = tried else { panic!("{tried:?}") };
        for end in ["hangs", "is killed", "is replaced in order"] {
            let old = all.primary();
            let other = all.servers().iter().find(|server| server.port() != old.port()).expect("a replica");
            let copied = async || other.must(["GET", &key("n", 'l')]).text().map(drop);
            until("the replica has the lease", SOON, copied).await;
            match end {
                "hangs" => old.freeze(),
                "is killed" => old.kill(),
                _ => all.fail_over(),
            }
            assert_eq!(all.primary().port(), other.port(), "the danger: another one has taken over");
            let comes_back = || {
                match end {
                    "hangs" => old.thaw(),
                    "is killed" => old.restart(Keep::Data).expect("restarted"),
                    _ => {}
                }
                old.wait_linked();
            };
            if wait_replicas > 0 {
                comes_back();
            }
            let renewed = async || lease.renew().await.ok();
            let (_, took) = until("renewed by the new primary", FOLLOWED_WITHIN, renewed).await;
            println!("waiting for {wait_replicas} replicas, the primary {end}: renewed after {took:?}");
            let seen = async || match try_attempt(&rival, &request("n", TTL)).await.ok()? {
                Attempt::Held(seen) => seen.holder,
                Attempt::Granted(grant) => panic!("granted twice: {grant:?}"),
            };
            assert_eq!(until("an answer", FOLLOWED_WITHIN, seen).await.0.token, lease.token());
            if wait_replicas == 0 {
                comes_back();
            }
        }
        let token = lease.token();
        lease.release().await.expect("released");
        assert!(grant(&rival, "n", TTL).await.token > token);
    }
}

/// `SENTINEL FAILOVER` leaves the old primary running, and its connections open, until the Sentinels demote it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn a_replaced_primary_that_still_answers_is_left() {
    let (all, watchdog) = (start(), Watchdog::start().expect("a watchdog"));
    let backend = connect(&all, &watchdog, 0).await;
    let old = all.primary();
    // So that they never do.
    old.must(["ACL", "SETUSER", "default", "-replicaof", "-slaveof"]);
    all.fail_over();
    let new = all.primary();
    let mut tries = 0;
    let reaches_the_new_one = async || {
        tries += 1;
        try_attempt(&backend, &request(&tries.to_string(), TTL)).await.ok()?;
        new.must(["GET", &key(&tries.to_string(), 'l')]).text()
    };
    until("a grant by the new primary", FOLLOWED_WITHIN, reaches_the_new_one).await;
    assert_eq!(old.info("replication")["role"], "master", "the danger: two primaries");
}

/// Between the promotion and the moment at which Sentinels name the new primary, the old one still takes writes.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn a_planned_failover_loses_no_grant_and_no_release() {
    let all = RedisSentinels::start(&RedisOptions::new(), 1, SOON).expect("apt-get install redis-server");
    let watchdog = Watchdog::start().expect("a watchdog");
    let backend = connect(&all, &watchdog, 0).await;
    let [_, new] = all.servers() else { panic!("a primary and its replica") };
    let early = grant(&backend, "early", TTL * 2).await;
    until("the replica has the lease", SOON, async || new.must(["GET", &key("early", 'l')]).text()).await;
    let is_accepted = async || {
        let answer = all.sentinels()[2].command(["SENTINEL", "FAILOVER", RedisSentinels::NAME]).ok()?;
        (!answer.is_error()).then_some(())
    };
    until("a failover begins", SOON, is_accepted).await;
    let (mut granted, mut withheld, mut early) = (Vec::new(), 0, Some(early));
    let is_over = async || {
        let text = format!("n{}", granted.len() + withheld);
        let is_promoted = new.info("replication")["role"] == "master";
        match try_attempt(&backend, &request(&text, TTL * 2)).await {
            Ok(_) => granted.push(text.clone()),
            Err(_) => withheld += 1,
        }
        if let Some(early) = early.take_if(|_| is_promoted) {
            release(&backend, &early).await;
        }
        (is_promoted && granted.last() == Some(&text)).then_some(())
    };
    until("a grant after the promotion", SOON, is_over).await;
    assert!(withheld > 0, "the danger: calls met the failover");
    for text in granted {
        assert!(new.must(["GET", &key(&text, 'l')]).text().is_some(), "{text} can be granted again");
    }
    assert_eq!(new.must(["GET", &key("early", 'l')]).text(), None, "the release was lost");
}

/// Sentinels that were set up anew count epochs from the start.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn a_primary_is_left_when_a_majority_names_another_in_the_same_epoch() {
    let (all, watchdog) = (start(), Watchdog::start().expect("a watchdog"));
    let backend = connect(&all, &watchdog, 0).await;
    let other = RedisOptions::new().start().expect("a server");
    for sentinel in all.sentinels() {
        sentinel.must(["SENTINEL", "REMOVE", RedisSentinels::NAME]);
        sentinel.must([
            "SENTINEL",
            "MONITOR",
            RedisSentinels::NAME,
            "127.0.0.1",
            &other.port().to_string(),
            "2",
        ]);
    }
    let answered = async || try_attempt(&backend, &request("n", Duration::from_secs(5))).await.ok();
    until("a grant", FOLLOWED_WITHIN, answered).await;
    assert!(other.must(["GET", &key("n", 'l')]).text().is_some(), "the old primary granted it");
}

/// A replica that is away may be back in time to take over, without the grants that it missed.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn a_replica_that_is_away_counts_against_surviving_a_failover() {
    let options = RedisOptions::new().persistence(Persistence::AppendAlways);
    let all = RedisSentinels::start(&options, 2, DOWN_AFTER).expect("apt-get install redis-server");
    let watchdog = Watchdog::start().expect("a watchdog");
    assert_eq!(connect(&all, &watchdog, 2).await.profile().durability, Durability::Replicated);
    all.servers()[2].kill();
    let is_missed = async || (all.primary().info("replication")["connected_slaves"] == "1").then_some(());
    until("the primary misses it", SOON, is_missed).await;
    assert!(connect(&all, &watchdog, 1).await.profile().durability < Durability::Replicated);
}

/// Whichever primary hangs, a new client is granted the names of the others.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn no_single_node_keeps_new_clients_out() {
    // Nobody takes over meanwhile.
    let cluster =
        RedisCluster::start(&RedisOptions::new(), 3, SOON * 6).expect("apt-get install redis-server");
    let watchdog = Watchdog::start().expect("a watchdog");
    for (at, hung) in cluster.nodes()[..3].iter().enumerate() {
        let mut names = (0..).map(|n| format!("{at}-{n}"));
        let elsewhere = names.find(|name| cluster.primary_of(&format!("{{{name}}}")).port() != hung.port());
        hung.freeze();
        grant(&connect_to(&cluster, &watchdog).await, &elsewhere.expect("a name"), TTL).await;
        hung.thaw();
    }
}

async fn connect_to(cluster: &RedisCluster, watchdog: &Watchdog) -> RedisBackend {
    let nodes = cluster.addrs().iter().map(|addr| (addr.ip().to_string(), addr.port())).collect();
    let config = RedisConfig::new(Address::Cluster { nodes, encrypted: false });
    RedisBackend::connect(config, watchdog.context()).await.expect("connect")
}

/// Leases are renewed in batches over all nodes. One that hangs costs the leases of its own names alone.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn a_node_that_hangs_costs_the_others_no_lease() {
    // So short that a batch has less time than a call (`op_timeout`).
    const SHORT: Duration = Duration::from_secs(6);
    // Nobody takes over meanwhile.
    let cluster =
        RedisCluster::start(&RedisOptions::new(), 3, SHORT * 20).expect("apt-get install redis-server");
    let watchdog = Watchdog::start().expect("a watchdog");
    let client = LeaseClient::new(connect_to(&cluster, &watchdog).await, &watchdog);
    let hung = cluster.primary_of("{0}");
    let (mut its, mut others) = (Vec::new(), Vec::new());
    for n in 0..20 {
        let tried =
            client.try_acquire(&name(&n.to_string()), &Settings::new().ttl(SHORT)).await.expect("answered");
        let TryAcquire::Granted(lease) = tried else { panic!("{tried:?}") };
        let is_its = cluster.primary_of(&format!("{{{n}}}")).port() == hung.port();
        let leases = if is_its { &mut its } else { &mut others };
        leases.push(lease);
    }
    assert!(!its.is_empty() && !others.is_empty());
    hung.freeze();
    // Long enough for every lease that nobody renews.
    tokio::time::sleep(SHORT * 2).await;
    let held = |leases: &[leasehold_core::Lease]| leases.iter().filter(|lease| lease.check().is_ok()).count();
    assert_eq!((held(&its), held(&others)), (0, others.len()));
    hung.thaw();
}

/// In a cluster a lease outlives the death of the node that has it, and the move of its name to another one. Its token is
/// of the epoch that was raised, whatever its slot.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn leases_outlive_what_happens_to_a_cluster() {
    let options = RedisOptions::new().persistence(Persistence::AppendAlways);
    let cluster = RedisCluster::start(&options, 3, DOWN_AFTER).expect("apt-get install redis-server");
    let watchdog = Watchdog::start().expect("a watchdog");
    let (backend, rival) = (connect_to(&cluster, &watchdog).await, connect_to(&cluster, &watchdog).await);
    let epoch = backend.raise_epoch().await.expect("raised");
    let client = LeaseClient::new(backend, &watchdog);
    let settings = Settings::new().ttl(TTL * 2);
    let mut leases = Vec::new();
    // Enough for each primary to have some.
    for n in 0..20 {
        let tried = client.try_acquire(&name(&n.to_string()), &settings).await.expect("answered");
        let TryAcquire::Granted(lease) = tried else { panic!("{tried:?}") };
        assert_eq!(lease.token().epoch(), epoch, "the copy of this slot was not raised");
        leases.push(lease);
    }
    let still_held = async |what: &str| {
        for lease in &leases {
            let (_, took) = until("renewed", FOLLOWED_WITHIN, async || lease.renew().await.ok()).await;
            println!("{what}: {} is renewed after {took:?}", lease.name());
            let seen = async || match try_attempt(&rival, &request(lease.name().as_str(), TTL)).await.ok()? {
                Attempt::Held(seen) => seen.holder,
                Attempt::Granted(grant) => panic!("granted twice: {grant:?}"),
            };
            assert_eq!(until("an answer", FOLLOWED_WITHIN, seen).await.0.token, lease.token());
        }
    };
    let tag = "{0}";
    let from = cluster.primary_of(tag);
    let slot = from.must(["CLUSTER", "KEYSLOT", tag]).integer().expect("a slot").to_string();
    let other = cluster.nodes()[..3].iter().find(|node| node.port() != from.port()).expect("another primary");
    let other = other.must(["CLUSTER", "MYID"]).text().expect("an id");
    from.must(["CLUSTER", "SETSLOT", &slot, "MIGRATING", &other]);
    let refused =
        rival.list("", &Page::first()).await.expect_err("a name that is on its way would be missed");
    assert_eq!(refused.kind(), ErrorKind::Unavailable, "{refused}");
    from.must(["CLUSTER", "SETSLOT", &slot, "STABLE"]);
    assert_eq!(rival.list("", &Page::first()).await.expect("all are there").len(), leases.len());

    let old = from.port();
    assert_ne!(cluster.move_slot_of(tag).port(), old, "the danger: another node has the name");
    still_held("moved").await;

    let primary = cluster.primary_of(tag);
    let replica = cluster.replica_of(primary);
    replica.wait_linked();
    let offset = async || {
        let told = |server: &RedisServer| server.info("replication").get("master_repl_offset").cloned();
        (told(primary) == told(replica)).then_some(())
    };
    until("the replica has everything", SOON, offset).await;
    primary.kill();
    assert_eq!(cluster.primary_of(tag).port(), replica.port(), "the danger: its replica has taken over");
    still_held("after a failover").await;
}

/// B62: a failover forgets what the replica has not heard of. The name is granted again while its holder still
/// believes, as the documentation says, under a larger token. Whoever waits for the replica is told of no such grant.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn a_grant_that_the_replica_missed_has_a_smaller_token_or_is_not_told() {
    let (all, watchdog) = (start(), Watchdog::start().expect("a watchdog"));
    let primary = all.primary();
    let replica = all.servers().iter().find(|server| server.port() != primary.port()).expect("a replica");
    let (trusting, careful) = (connect(&all, &watchdog, 0).await, connect(&all, &watchdog, 1).await);
    // It is turned away when it connects again, and stays a replica that may take over.
    replica.must(["CONFIG", "SET", "masterauth", "wrong"]);
    replica.must(["CLIENT", "KILL", "TYPE", "master"]);
    let cut_off = async || (replica.info("replication").get("master_link_status")? == "down").then_some(());
    until("the replica hears nothing", SOON, cut_off).await;
    let missed = grant(&trusting, "n", TTL).await;
    let untold = try_attempt(&careful, &request("m", TTL)).await.expect_err("the replica has not heard");
    assert_eq!((untold.kind(), untold.effect()), (ErrorKind::Unavailable, Effect::Unknown), "{untold}");

    primary.kill();
    assert_eq!(all.primary().port(), replica.port(), "the danger: it has taken over");
    let rival = connect(&all, &watchdog, 0).await;
    let next = grant(&rival, "n", TTL).await;
    assert!(next.token > missed.token, "the fence could not tell them apart");
    let renewal = async || try_renew(&trusting, &missed).await.ok();
    let (answer, _) = until("an answer", FOLLOWED_WITHIN, renewal).await;
    assert!(matches!(answer, RenewAnswer::Lost(LostCause::Taken { .. })), "{answer:?}");
}
