//! What a client costs the server: connections, and the size of requests.

use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{
    Attempt, ErrorKind, Lease, LeaseBackend, LeaseClient, LeaseName, RenewAnswer, Renewal, Settings, Wait,
    Watchdog,
};
use leasehold_redis::{Protocol, RedisBackend, RedisConfig};
use leasehold_testkit::proxy::{Action, When};
use leasehold_testkit::redis::RedisOptions;
use tokio::task::JoinHandle;

use crate::support::*;

const SOON: Duration = Duration::from_secs(10);

/// Waits for the name `n` through the fixture's proxy.
fn wait(fixture: &Fixture) -> JoinHandle<Lease> {
    let client = LeaseClient::with_backend(Arc::new(fixture.backend.clone()), &fixture.watchdog);
    tokio::spawn(async move {
        client.acquire(&name("n"), &Settings::new().ttl(TTL), Wait::AtMost(TTL)).await.expect("granted")
    })
}

/// A server that is nearly full with a single connection. A backend opens its two at once, and the one that counts the
/// server's clients may be the first.
async fn nearly_full() -> Fixture {
    Fixture::with(RedisOptions::new().config("maxclients", "8"), |_| {}).await
}

async fn keeps(fixture: &Fixture, connections: usize) {
    until("the connections are as expected", SOON, async || {
        (fixture.proxy.connections() == connections).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_keeps_one_connection_and_needs_no_other_for_its_lease() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let held = grant(&rival, "n", TTL).await;
    let waiting = wait(&fixture);
    keeps(&fixture, 1).await;
    fixture.proxy.reset_new();
    release(&rival, &held).await;
    let lease = waiting.await.expect("no panic");
    lease.renew().await.expect("renewed");
    lease.release().await.expect("released");
    assert_eq!(fixture.proxy.counts().turned_away, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_keeps_no_connection_to_a_server_that_is_nearly_full() {
    let fixture = nearly_full().await;
    let rival = fixture.rival().await;
    let held = grant(&rival, "n", TTL).await;
    let waiting = wait(&fixture);
    keeps(&fixture, 0).await;
    release(&rival, &held).await;
    waiting.await.expect("no panic").release().await.expect("released");
}

/// One waiter's poll closes the backend's connections between another's refusal and its wait.
#[tokio::test(flavor = "multi_thread")]
async fn a_second_waiter_keeps_no_connection_to_a_server_that_is_nearly_full() {
    let fixture = nearly_full().await;
    grant(&fixture.rival().await, "n", TTL).await;
    let seen = refusal(&fixture.backend, "n", TTL).await;
    fixture.backend.waiter(&request("n", TTL)).await.expect("it polls").wait(&seen).await;
    keeps(&fixture, 0).await;
    let _second = fixture.backend.waiter(&request("n", TTL)).await.expect("it polls");
    assert_eq!(fixture.proxy.connections(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_make_way_for_a_writer_that_keeps_no_connection() {
    let fixture = nearly_full().await;
    let rival = fixture.rival().await;
    let held = granted(&rival, &reading("n", TTL)).await;
    let waiting = join_line(&rival, &LeaseClient::new(fixture.backend.clone(), &fixture.watchdog), 1).await;
    keeps(&fixture, 0).await;
    let later = attempt(&rival, &reading("n", TTL)).await;
    assert!(matches!(&later, Attempt::Held(seen) if seen.is_behind_writer), "{later:?}");
    release(&rival, &held).await;
    waiting.await.expect("no panic").release().await.expect("released");
}

#[tokio::test(flavor = "multi_thread")]
async fn without_resp3_a_waiter_subscribes_on_a_connection_of_its_own() {
    let no_hello = RedisOptions::new().config("rename-command HELLO", "");
    let asks_for_resp2 = |config: &mut RedisConfig| {
        *config =
            RedisConfig::from_params(config.address.clone(), None, [("protocol", "resp2")]).expect("legal");
    };
    for fixture in
        [Fixture::with(no_hello, |_| {}).await, Fixture::with(RedisOptions::new(), asks_for_resp2).await]
    {
        let rival = fixture.rival().await;
        let held = grant(&rival, "n", TTL).await;
        let mut waiter = fixture.backend.waiter(&request("n", TTL)).await.expect("subscribed");
        let seen = refusal(&fixture.backend, "n", TTL).await;
        assert_eq!(fixture.proxy.connections(), 3);
        release(&rival, &held).await;
        waiter.wait(&seen).await;
        assert!(waiter.lag().is_some(), "it was not notified");
        keeps(&fixture, 2).await;
    }
}

/// The server cuts the connection, so that its own words arrive only sometimes.
#[tokio::test]
async fn a_full_server_is_always_named_by_its_limit() {
    let server = RedisOptions::new().config("maxclients", "2").start().expect("apt-get install redis-server");
    let _others: Vec<_> = (0..4).map(|_| TcpStream::connect(server.addr()).expect("a client")).collect();
    let watchdog = Watchdog::start().expect("a watchdog");
    for _ in 0..20 {
        let error = RedisBackend::connect(config(server.addr()), watchdog.context()).await.expect_err("full");
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        assert!(error.message().contains("maxclients"), "{error}");
    }
}

#[tokio::test]
async fn the_longest_names_are_renewed_in_requests_of_half_a_megabyte() {
    let fixture = Fixture::with(RedisOptions::new().config("client-query-buffer-limit", "1mb"), |_| {}).await;
    let mut renewals = Vec::new();
    for n in 0..512 {
        let held = grant(&fixture.backend, &format!("{n:/>width$}", width = LeaseName::BYTES_MAX), TTL).await;
        renewals.push(Renewal::new(held.claim(), TTL, now()));
    }
    fixture.backend.renew(&renewals[..1]).await;
    fixture.server.reset_stats();
    let answers = fixture.backend.renew(&renewals).await;
    assert_eq!(answers.iter().filter(|a| matches!(a, Ok(RenewAnswer::Renewed { .. }))).count(), 512);
    let bytes: u64 = fixture.server.info("stats")["total_net_input_bytes"].parse().expect("a number");
    assert!(bytes > 1 << 20, "the danger: {bytes} bytes in all");
    assert!(bytes / fixture.server.calls("evalsha") <= 512 << 10);
}

/// With RESP3, the right to subscribe is tried on a temporary connection.
#[tokio::test(flavor = "multi_thread")]
async fn connecting_takes_no_more_connections_than_a_client_keeps() {
    let fixture = Fixture::new().await;
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        let proxy = fixture.server.proxy().expect("a proxy");
        let check = proxy.once(When::request().containing("SUBSCRIBE"), Action::Hold);
        let mut config = config(proxy.addr());
        config.protocol = protocol;
        let connecting = tokio::spawn(RedisBackend::connect(config, fixture.watchdog.context()));
        until("the last check is sent", SOON, async || (check.hits() > 0).then_some(())).await;
        assert!(proxy.connections() <= 2, "{protocol:?}: {}", proxy.connections());
        check.release();
        connecting.await.expect("no panic").expect("connected");
    }
}
