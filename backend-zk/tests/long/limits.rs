//! The limits of a stock server: connections per host, and the size of a transaction.

use std::time::Duration;

use futures_util::StreamExt;
use leasehold_core::{
    ErrorKind, ForceRelease, LeaseAdmin, LeaseBackend, Page, RenewAnswer, Renewal, Watchdog,
};
use leasehold_testkit::zk::ZkOptions;
use leasehold_zk::ZkBackend;
use tokio::io::AsyncReadExt;

use crate::support::*;

const SOON: Duration = Duration::from_secs(20);

#[tokio::test]
async fn a_client_that_holds_waits_and_fences_has_one_connection() {
    let fixture = Fixture::new().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    let sessions = fixture.backend.counters().1;
    let _waiter = fixture.backend.waiter(&request("n", TTL)).await.expect("a place");
    fixture.backend.inspect(&held.name).await.expect("inspected");
    let fenced = fixture.backend.facets().fenced.expect("fenced values");
    let _ = fenced.put(&held.name, "key", b"value", held.token).await.expect("written");
    until("one connection", SOON, async || (fixture.proxy.connections() == 1).then_some(())).await;
    assert_eq!(fixture.backend.counters().1, sessions);
}

#[tokio::test]
async fn a_refused_connection_names_the_limit() {
    let server = ZkOptions::new().line("maxClientCnxns=3").start().expect(NEEDS);
    let _others = [
        Operator::at(server.addr()).await,
        Operator::at(server.addr()).await,
        Operator::at(server.addr()).await,
    ];
    let watchdog = Watchdog::start().expect("a watchdog");
    for (limit, words) in
        [(3, "limit for this host is reached (maxClientCnxns"), (60, "may have reached maxClientCnxns")]
    {
        let mut config = config(server.addr());
        (config.max_client_cnxns, config.connect_timeout) = (limit, Duration::from_secs(2));
        let error = ZkBackend::connect(config, watchdog.context()).await.expect_err("full");
        assert!(error.is_retryable() && error.message().contains(words), "{error}");
    }
}

/// A busy server refuses every session, and is late with the first probe.
#[tokio::test]
async fn one_late_probe_does_not_hide_the_limit() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let mut config = config(listener.local_addr().expect("bound"));
    config.connect_timeout = Duration::from_secs(10);
    let (watchdog, mut late) = (Watchdog::start().expect("a watchdog"), None);
    let serving = async {
        loop {
            let (mut stream, mut word) = (listener.accept().await.expect("a client").0, [0; 4]);
            if stream.read_exact(&mut word).await.is_ok() && &word == b"srvr" {
                late.get_or_insert(stream);
            }
        }
    };
    let error = tokio::select! {
        connected = ZkBackend::connect(config, watchdog.context()) => connected.expect_err("refused"),
        never = serving => never,
    };
    assert!(late.is_some() && error.message().contains("may have reached maxClientCnxns"), "{error}");
}

/// The paths add up to 2.4 MB: in one session, the transaction that ends it would keep the server from starting.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_server_restarts_after_the_sessions_of_many_leases_have_ended() {
    const LEASES: usize = 1_500;
    const LONG: Duration = Duration::from_secs(40);
    let server = ZkOptions::new().start().expect(NEEDS);
    let mut config = config(server.addr());
    config.op_timeout = SOON;
    let holder = Rival::with(config).await;
    let backend = &holder.backend;
    let grants = futures_util::stream::iter(0..LEASES)
        .map(|n| async move { grant(backend, &format!("{}{n}", "é".repeat(250)), LONG).await });
    let grants: Vec<_> = grants.buffer_unordered(64).collect().await;
    assert_eq!(backend.sessions().len(), 5, "512 KiB each");
    let renewals: Vec<_> = grants.iter().map(|held| Renewal::new(held.claim(), LONG, now())).collect();
    assert!(backend.renew(&renewals).await.iter().all(|it| matches!(it, Ok(RenewAnswer::Renewed { .. }))));
    // The reply with all names is larger than `jute.maxbuffer` too.
    let mut page = Page::first();
    page.limit = 3;
    assert_eq!(backend.list("", &page).await.expect("listed").len(), 3);
    // Released room is used again: more than a whole session's worth.
    for _ in 0..400 {
        release(backend, &grant(backend, &"ü".repeat(250), LONG).await).await;
    }
    assert_eq!(backend.sessions().len(), 5);
    backend.close().await;
    server.restart().expect("it reads its log");
    grant(&Rival::at(server.addr()).await.backend, "n", TTL).await;
}

#[tokio::test]
async fn a_reason_above_the_request_limit_is_refused() {
    let fixture = Fixture::new().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    let force =
        ForceRelease::new(held.name.clone(), held.token, "me", "x".repeat(2 << 20), Duration::ZERO, now());
    let error = fixture.backend.force_release(&force).await.expect_err("too long");
    assert!(
        error.kind() == ErrorKind::ConfigInvalid && error.message().contains("jute.maxbuffer"),
        "{error}"
    );
    anchor(&renew(&fixture.backend, &held).await);
}
