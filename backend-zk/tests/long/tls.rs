//! TLS: whom it trusts, whom it tells, and that it works every time.

use leasehold_core::{Effect, ErrorKind, Watchdog};
use leasehold_testkit::tls::{Identity, Pki};
use leasehold_testkit::zk::{ZkOptions, ZkServer};
use leasehold_zk::{ZkBackend, ZkConfig};

use crate::support::warm::warm_up;
use crate::support::*;

fn encrypted(server: &ZkServer, pki: &Pki, client: Option<Identity>) -> ZkConfig {
    let mut config = config(server.secure_addr());
    config.encrypted = true;
    config.tls.ca = Some(pki.ca());
    if let Some(client) = client {
        (config.tls.cert, config.tls.key) = (Some(client.cert), Some(client.key));
    }
    config
}

async fn refused(config: ZkConfig) -> leasehold_core::BackendError {
    let watchdog = Watchdog::start().expect("a watchdog");
    let error = ZkBackend::connect(config, watchdog.context()).await.expect_err("refused");
    assert_eq!(error.effect(), Effect::None, "{error}");
    error
}

/// A connection works, and one after the other does.
#[tokio::test]
async fn every_connection_works() {
    let pki = Pki::new().expect("certificates");
    let server = ZkOptions::new().tls(&pki, &pki.server(), true).start().expect(NEEDS);
    let config = || encrypted(&server, &pki, Some(pki.client()));
    warm_up(config()).await.expect("a first connection");
    for n in 0..20 {
        let rival = Rival::with(config()).await;
        let held = grant(&rival.backend, "n", TTL).await;
        release(&rival.backend, &held).await;
        // Up to two more where the shortest session had no answer at first.
        let sessions = rival.backend.counters().1;
        assert!((4..=6).contains(&sessions), "the {n}th made {sessions} sessions, and needs four");
    }
}

/// What is wrong with certificates is told in words.
#[tokio::test]
async fn what_is_wrong_is_told() {
    let pki = Pki::new().expect("certificates");
    let server = ZkOptions::new().tls(&pki, &pki.server(), true).start().expect(NEEDS);
    warm_up(encrypted(&server, &pki, Some(pki.client()))).await.expect("a first connection");
    let error = refused(encrypted(&server, &pki, None)).await;
    assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
    assert!(error.message().contains("tls_cert"), "{error}");

    let mut foreign = encrypted(&server, &pki, Some(pki.client()));
    foreign.tls.ca = Some(pki.foreign_ca());
    let error = refused(foreign).await;
    assert_eq!(error.kind(), ErrorKind::ConfigInvalid, "{error}");
    assert!(error.message().contains("tls_ca"), "{error}");

    // TLS to a port without it, and the other way round.
    let mut plain = encrypted(&server, &pki, Some(pki.client()));
    plain.endpoints = vec![endpoint(server.addr())];
    let error = refused(plain).await;
    assert!(error.message().contains("zk://"), "{error}");
}
