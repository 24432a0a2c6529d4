//! Floors of free names are removed, and lists do not scan more than they must.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{
    ErrorKind, LeaseAdmin as _, LeaseBackend as _, LeaseClient, LostCause, Page, RenewAnswer, Token, Watchdog,
};
use leasehold_quorum::QuorumBackend;
use leasehold_redis::{Address, RedisBackend, RedisConfig, Secret};
use leasehold_testkit::WallClock;
use leasehold_testkit::redis::{RedisCluster, RedisOptions, RedisServer};

use crate::support::*;

const SOON: Duration = Duration::from_secs(20);
const NAMESPACE: &str = "lh:default:m";

async fn used(backend: &RedisBackend, text: &str) -> Token {
    let granted = grant(backend, text, TTL).await;
    release(backend, &granted).await;
    granted.token
}

async fn collected(backend: &RedisBackend) -> u64 {
    backend.collect_garbage().await.expect("collected")
}

/// The floors of `count` names that were last granted an hour ago.
fn add_old_floors(server: &RedisServer, count: u32) {
    let script = "local floor = string.format('0000%010d000000', redis.call('TIME')[1] - 3600) \
                  for n = 1, ARGV[1] do redis.call('SET', 'lh:default:{old' .. n .. '}:f', floor, 'EX', 2592000) end";
    server.must(["EVAL", script, "0", &count.to_string()]);
}

fn floors(server: &RedisServer) -> usize {
    server.must(["KEYS", "*}:f"]).items().len()
}

fn with_clock() -> (Arc<WallClock>, RedisOptions) {
    let clock = Arc::new(WallClock::build().expect("a C compiler"));
    (Arc::clone(&clock), RedisOptions::new().wall_clock(clock))
}

#[tokio::test]
async fn tokens_rise_after_a_collection_and_a_backward_clock_step() {
    let (clock, options) = with_clock();
    let fixture = Fixture::with(options, |_| {}).await;
    let backend = &fixture.backend;
    let held = grant(backend, "held", TTL).await;
    let (a, b) = (used(backend, "a").await, used(backend, "b").await);
    assert_eq!((collected(backend).await, collected(backend).await), (2, 0));
    assert_eq!(fixture.keys(), [NAMESPACE.to_owned(), key("held", 'f'), key("held", 'l')]);
    // A kept name is freed with the token that is shown here.
    assert_eq!(backend.inspect(&held.name).await.expect("inspected").token_floor, Some(held.token));

    clock.step_to(-3_600).expect("stepped");
    backend.raise_floor(Some(&name("b")), token(7)).await.expect("raised");
    assert!(used(backend, "a").await > a && used(backend, "b").await > b);
}

#[tokio::test]
async fn floors_still_go_after_a_collection_under_a_clock_that_was_ahead() {
    let (clock, options) = with_clock();
    let fixture = Fixture::with(options, |_| {}).await;
    let backend = &fixture.backend;
    clock.step_to(3_600).expect("stepped");
    let ahead = used(backend, "a").await;
    assert_eq!(collected(backend).await, 1);

    clock.step_to(0).expect("stepped");
    let counted = used(backend, "b").await;
    backend.raise_floor(Some(&name("raised")), token(ahead.get() + 3_600_000_000)).await.expect("raised");
    assert_eq!(collected(backend).await, 1);
    assert_eq!(fixture.keys(), [NAMESPACE.to_owned(), key("raised", 'f')]);
    assert!(counted > ahead && used(backend, "b").await > counted);
}

#[tokio::test]
async fn a_hundred_thousand_floors_go_even_from_a_full_server() {
    let fixture = Fixture::new().await;
    add_old_floors(&fixture.server, 100_000);
    fixture.server.must(["CONFIG", "SET", "maxmemory", "1"]);
    assert!(try_attempt(&fixture.backend, &request("n", TTL)).await.is_err(), "the server is full");
    assert_eq!(collected(&fixture.backend).await, 100_000);
    assert_eq!(fixture.keys(), [NAMESPACE]);
}

#[tokio::test]
async fn collection_spreads_no_epoch_and_no_raised_floor_and_keeps_a_seal() {
    let fixture = Fixture::new().await;
    let backend = &fixture.backend;
    let plain = used(backend, "plain").await;
    let seal = Token::from_parts(0, Token::NATIVE_MAX).expect("legal");
    let later = Token::from_parts(3, 1).expect("legal");
    for (text, floor) in [("ahead", token(plain.get() + 3_600_000_000)), ("sealed", seal), ("later", later)] {
        backend.raise_floor(Some(&name(text)), floor).await.expect("raised");
    }
    assert_eq!(collected(backend).await, 1);
    assert_eq!(fixture.value(NAMESPACE), Some(format!("{:020}", plain.get())));

    backend.raise_floor(None, seal).await.expect("sealed");
    assert_eq!(collected(backend).await, 0);
    let refused = try_attempt(backend, &request("plain", TTL)).await.expect_err("sealed");
    assert_eq!(refused.kind(), ErrorKind::TokenRegression);

    assert_eq!(backend.raise_epoch().await.expect("raised"), 4);
    assert_eq!(collected(backend).await, 3);
    assert_eq!(used(backend, "later").await.epoch(), 4);
}

#[tokio::test]
async fn a_collected_floor_is_not_reported_as_a_data_loss() {
    let fixture = Fixture::new().await;
    let expired = grant(&fixture.backend, "n", TTL).await;
    fixture.server.must(["PEXPIREAT", &key("n", 'l'), "1"]);
    assert_eq!(collected(&fixture.backend).await, 1);
    let answer = renew(&fixture.backend, &expired).await;
    assert!(matches!(answer, RenewAnswer::Lost(LostCause::ExpiredInStore)), "{answer:?}");
}

#[tokio::test]
async fn short_lived_clients_share_a_sweep_under_the_minimal_acl() {
    let acl = include_str!("../../../dev/setups/redis/users.acl").lines().next().expect("a user");
    let rules = acl.split_once(">PASSWORD ").expect("rules").1.replace("NAMESPACE", "default");
    let options = RedisOptions::new().user("all", "secret", &rules).user(
        "blind",
        "secret",
        rules.replace(" +scan", ""),
    );
    let (server, watchdog) = (options.start().expect("redis-server"), Watchdog::start().expect("a watchdog"));
    let run = async |user: &str| {
        let mut config = config(server.addr());
        (config.user, config.password) = (Some(user.to_owned()), Some(Secret::new("secret")));
        let backend = RedisBackend::connect(config, watchdog.context()).await.expect("connected");
        let client = LeaseClient::new(backend, &watchdog);
        client.lock("recent").run(async |_| ()).await.expect("ran");
        assert_eq!(client.shutdown(SOON).await, 0);
    };
    add_old_floors(&server, 20_000);
    let position = || server.must(["KEYS", "*clean-up}:v"]).items().first().and_then(|key| key.text());
    let (position, _) = until("a step was denied", SOON, async || {
        run("blind").await;
        position()
    })
    .await;
    assert_eq!(floors(&server), 20_001);

    server.must(["DEL", &position]);
    until("only the recent floor is left", SOON, async || {
        let before = server.calls("scan");
        run("all").await;
        assert!(
            server.calls("scan") <= before + 17,
            "one step, and at most a late request of the last client"
        );
        (floors(&server) == 1).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_connected_client_sweeps_by_itself_unless_it_serves_a_quorum() {
    let fixtures = [Fixture::new().await, Fixture::new().await, Fixture::new().await];
    let [node, ..] = &fixtures;
    let nodes = fixtures.iter().map(|it| Arc::new(it.backend.clone()) as _).collect();
    let quorum = QuorumBackend::connect(nodes, Duration::from_secs(30), node.watchdog.context())
        .await
        .expect("a quorum");
    let plain = Fixture::new().await;
    let clients =
        [LeaseClient::new(quorum, &node.watchdog), LeaseClient::new(plain.backend.clone(), &plain.watchdog)]
            .map(LeaseClient::with_hurried_clean_up);
    for client in &clients {
        client.lock("n").limit(2).run(async |_| ()).await.expect("ran");
    }
    add_old_floors(&node.server, 2_500);
    // The quorum's timer has fired by the second pass.
    for _ in 0..2 {
        add_old_floors(&plain.server, 2_500);
        let lasting = [NAMESPACE, "lh:default:m:server"];
        until("everything is gone", SOON, async || (plain.keys() == lasting).then_some(())).await;
    }
    assert!(floors(&node.server) > 2_500);
}

#[tokio::test]
async fn a_cluster_is_swept_and_collected_in_every_slot() {
    let (clock, options) = with_clock();
    let cluster = RedisCluster::start(&options, 3, Duration::from_secs(3_600)).expect("a cluster");
    let nodes: Vec<_> = cluster.addrs().iter().map(|addr| (addr.ip().to_string(), addr.port())).collect();
    let watchdog = Watchdog::start().expect("a watchdog");
    let connect = async || {
        let config = RedisConfig::new(Address::Cluster { nodes: nodes.clone(), encrypted: false });
        RedisBackend::connect(config, watchdog.context()).await.expect("connected")
    };
    let use_all = async |backend: &RedisBackend, stem: &str| {
        let mut tokens = Vec::new();
        for n in 0..30 {
            tokens.push(used(backend, &format!("{stem}{n}")).await);
        }
        tokens
    };
    let primaries = || cluster.nodes().iter().filter(|node| node.info("replication")["role"] == "master");
    let backend = connect().await;
    let old = use_all(&backend, "old").await;

    clock.step_to(900).expect("stepped");
    let client = LeaseClient::new(connect().await, &watchdog).with_hurried_clean_up();
    client.lock("n").run(async |_| ()).await.expect("ran");
    until("the old floors are swept", SOON, async || {
        (primaries().map(floors).sum::<usize>() == 0).then_some(())
    })
    .await;
    client.shutdown(SOON).await;
    use_all(&backend, "new").await;
    assert_eq!(collected(&backend).await, 30);
    assert_eq!(primaries().map(floors).sum::<usize>(), 0);

    clock.step_to(-60).expect("stepped");
    let again = use_all(&connect().await, "old").await;
    assert!(again.iter().zip(&old).all(|(again, old)| again > old));
}

#[tokio::test]
async fn the_pages_of_a_list_share_one_scan() {
    let fixture = Fixture::new().await;
    let backend = &fixture.backend;
    let mut grants = Vec::new();
    for n in 0..8 {
        grants.push(grant(backend, &format!("n{n}"), TTL).await);
    }
    let (mut page, mut listed) = (Page::first(), Vec::new());
    page.limit = 2;
    loop {
        let piece = backend.list("", &page).await.expect("listed");
        listed.extend(piece.iter().map(|seen| seen.name.to_string()));
        let [_, last] = &piece[..] else { break };
        page.after = Some(last.name.clone());
        release(backend, &grants[3]).await;
    }
    assert_eq!(listed, ["n0", "n1", "n2", "n4", "n5", "n6", "n7"]);
    assert_eq!(fixture.server.calls("scan"), 1);

    grant(backend, "a", TTL).await;
    assert_eq!(backend.list("", &Page::first()).await.expect("listed").len(), 8, "a first page scans again");
}

#[tokio::test]
async fn floors_are_counted_with_bounded_effort() {
    let fixture = Fixture::with(RedisOptions::new(), |_| {}).await;
    let count =
        async |enough: u64| fixture.backend.count_names(enough).await.expect("answered").expect("counted");
    add_old_floors(&fixture.server, 50);
    assert_eq!(count(5_000).await, 50);
    fixture.server.must(["EVAL", "for n = 1, 20000 do redis.call('SET', 'foreign' .. n, '') end", "0"]);
    assert!(count(50).await < 50, "one step covers a quarter of the keys");
    assert_eq!(count(u64::MAX).await, 50);
}
