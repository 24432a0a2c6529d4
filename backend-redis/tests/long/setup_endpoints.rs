//! Cluster nodes that have both an IP address and a host name.

use leasehold_core::{LeaseBackend, Watchdog};
use leasehold_redis::{Address, RedisBackend, RedisConfig};
use leasehold_testkit::redis::{ClientAuth, RedisOptions};
use leasehold_testkit::tls::Pki;
use tokio::net::{TcpListener, TcpStream};

use crate::support::*;

/// The node listens on 127.0.0.1, which is `localhost`, and on 127.0.0.2, which its certificate lacks.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn the_preferred_address_is_used_and_the_other_is_the_fallback() {
    let (pki, watchdog) = (Pki::new().expect("certificates"), Watchdog::start().expect("a watchdog"));
    for encrypted in [false, true] {
        let mut options = RedisOptions::new()
            .config("bind 127.0.0.1", "127.0.0.2")
            .config("cluster-enabled", "yes")
            .config("cluster-announce-hostname", "localhost");
        if encrypted {
            options = options.tls(&pki, &pki.server(), ClientAuth::None);
        }
        let node = options.start().expect("apt-get install redis-server");
        node.must(["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
        let serves = async || node.must(["CLUSTER", "INFO"]).text()?.contains("state:ok").then_some(());
        until("the node serves", TTL, serves).await;
        for (preferred, ip, used) in [
            ("ip", "127.0.0.2", "127.0.0.2"),
            ("hostname", "127.0.0.2", "127.0.0.1"),
            ("unknown-endpoint", "127.0.0.2", "127.0.0.1"),
            // The node does not listen there.
            ("ip", "127.0.0.3", "127.0.0.1"),
        ] {
            node.must([
                "CONFIG",
                "SET",
                "cluster-preferred-endpoint-type",
                preferred,
                "cluster-announce-ip",
                ip,
            ]);
            let nodes = vec![("127.0.0.1".to_owned(), node.port())];
            let mut config = RedisConfig::new(Address::Cluster { nodes, encrypted });
            config.tls.ca = encrypted.then(|| pki.ca());
            let backend = RedisBackend::connect(config, watchdog.context()).await.expect("connect");
            let held = grant(&backend, "n", TTL).await;
            release(&backend, &held).await;
            let clients = node.must(["CLIENT", "LIST"]).text().expect("a list");
            let newest = clients.lines().rfind(|line| line.contains("cmd=eval")).expect("the client");
            assert!(newest.contains(&format!("laddr={used}:")), "TLS {encrypted}, {preferred}: {newest}");
            backend.close().await;
        }
        assert!(!node.log().contains("certificate"), "a handshake failed: {}", node.log());
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn an_address_that_leads_out_of_the_cluster_is_refused() {
    let options = RedisOptions::new().config("cluster-enabled", "yes");
    let stranger = options.clone().start().expect("apt-get install redis-server");
    let options =
        options.config("cluster-announce-hostname", "localhost").config("cluster-announce-ip", "127.0.0.2");
    let node = options.start().expect("a server");
    for server in [&node, &stranger] {
        server.must(["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    }
    let (listener, target) =
        (TcpListener::bind(("127.0.0.2", node.port())).await.expect("a port"), stranger.addr());
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            tokio::spawn(async move {
                tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(target).await?).await
            });
        }
    });
    let nodes = vec![("127.0.0.1".to_owned(), node.port())];
    let (config, watchdog) = (
        RedisConfig::new(Address::Cluster { nodes, encrypted: false }),
        Watchdog::start().expect("a watchdog"),
    );
    let error = RedisBackend::connect(config, watchdog.context()).await.expect_err("another cluster");
    assert!(error.message().contains("outside that cluster"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn an_address_that_accepts_and_then_closes_falls_back() {
    let (pki, watchdog) = (Pki::new().expect("certificates"), Watchdog::start().expect("a watchdog"));
    let options = RedisOptions::new()
        .config("cluster-enabled", "yes")
        .config("cluster-announce-hostname", "localhost")
        .config("cluster-announce-ip", "127.0.0.2");
    let node = options.tls(&pki, &pki.server(), ClientAuth::None).start().expect("a server");
    node.must(["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    let serves = async || node.must(["CLUSTER", "INFO"]).text()?.contains("state:ok").then_some(());
    until("the node serves", TTL, serves).await;
    let listener = TcpListener::bind(("127.0.0.2", node.port())).await.expect("a port");
    let (count, closed) = tokio::sync::watch::channel(0);
    tokio::spawn(async move {
        while listener.accept().await.is_ok() {
            count.send_modify(|count| *count += 1);
        }
    });
    let nodes = vec![("127.0.0.1".to_owned(), node.port())];
    let mut config = RedisConfig::new(Address::Cluster { nodes, encrypted: true });
    config.tls.ca = Some(pki.ca());
    let backend = RedisBackend::connect(config, watchdog.context()).await.expect("connect");
    grant(&backend, "n", TTL).await;
    assert!(*closed.borrow() > 0, "the preferred address was not tried");
}
