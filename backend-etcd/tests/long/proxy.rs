//! Leases through `etcd grpc-proxy`, which renews on a schedule of its own.

use std::time::Duration;

use leasehold_core::{Examine, LeaseBackend, LeaseClient, RenewAnswer, Settings, Wait, Watchdog};
use leasehold_etcd::EtcdBackend;
use leasehold_testkit::etcd::{EtcdServer, GrpcProxy};

use crate::scenarios::SOON;
use crate::support::*;

async fn through(proxy: &GrpcProxy, watchdog: &Watchdog) -> EtcdBackend {
    EtcdBackend::connect(config(proxy.addr()), watchdog.context()).await.expect("connect")
}

/// A short ttl is renewed by moving the key, a long one by keep-alives, which write nothing.
#[tokio::test]
async fn leases_and_waiters_outlive_their_ttl_behind_a_proxy() {
    let server = EtcdServer::plain().expect("a server");
    let proxy = GrpcProxy::start(&server).expect("a proxy");
    let watchdog = Watchdog::start().expect("a watchdog");
    let backend = through(&proxy, &watchdog).await;
    assert!(backend.examine().await.expect("examined").is_empty(), "the proxy was counted as a member");
    let holder = LeaseClient::new(backend, &watchdog);
    let waiter = LeaseClient::new(through(&proxy, &watchdog).await, &watchdog);
    let hold = async |text: &str, ttl: u64| {
        let (name, settings) = (name(text), Settings::new().ttl(Duration::from_secs(ttl)));
        let lease = holder.acquire(&name, &settings, Wait::AtMost(SOON)).await.expect("granted");
        let token = lease.token();
        let holding = async {
            tokio::time::sleep(Duration::from_secs(13)).await;
            lease.check().expect("still held");
            let fields = server.must(["get", &key(text), "-w", "fields"]);
            assert_eq!(fields.contains("\"Version\" : 1\n"), ttl >= 6, "{fields}");
            let places = server.must(["get", "--keys-only", "--prefix", &format!("leasehold/wait/{text}/")]);
            assert!(!places.trim().is_empty(), "the waiter lost its place");
            let released = now();
            lease.release().await.expect("released");
            released
        };
        let waiting =
            async { (waiter.acquire(&name, &settings, Wait::AtMost(TTL)).await.expect("next"), now()) };
        let (released, (next, granted)) = tokio::join!(holding, waiting);
        assert!(next.token() > token && granted > released);
    };
    tokio::join!(hold("short", 3), hold("edge", 6), hold("long", 9));
}

/// I3: the proxy answers with the reply to a keep-alive of its own, and keeps the lease alive while a stream is open.
#[tokio::test]
async fn a_deadline_behind_a_proxy_is_never_later_than_the_servers() {
    const HELD: Duration = Duration::from_secs(6);
    let server = EtcdServer::plain().expect("a server");
    let proxy = GrpcProxy::start(&server).expect("a proxy");
    let watchdog = Watchdog::start().expect("a watchdog");
    let backend = through(&proxy, &watchdog).await;
    backend.keep_ends(true);
    let held = grant(&backend, "n", HELD).await;
    let ended = end_of(&server, key("n")).await;
    tokio::time::sleep(HELD / 3).await;
    let (answer, _) = until("a renewal", HELD, async || try_renew(&backend, &held).await.ok()).await;
    let renewed = now();
    let RenewAnswer::Renewed { anchor, ttl, .. } = answer else { panic!("{answer:?}") };
    assert!(anchor > held.anchor, "the deadline did not move");
    // The leader's answer is rounded down to whole seconds; the proxy's own answer would give a later anchor.
    assert!(renewed.since(anchor) >= Duration::from_secs(1), "dated by the proxy's answer");
    tokio::time::timeout(HELD * 3, ended).await.expect("the lease expires");
    assert!(anchor + ttl <= now(), "the deadline came after the end");
    assert!(now().since(renewed) < HELD + HELD / 2, "the proxy went on renewing");
    assert!(backend.inspect(&name("n")).await.expect("a look").holders.is_empty());
}
