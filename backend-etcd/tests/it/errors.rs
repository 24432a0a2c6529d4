//! Wrong settings, missing rights and absent servers: typed errors that say what to do and hide what is secret.

use std::time::Duration;

use leasehold_core::{BackendError, Effect, ErrorKind, LeaseBackend, RenewAnswer, Watchdog};
use leasehold_etcd::{EtcdBackend, EtcdConfig, Secret};
use leasehold_testkit::Port;
use leasehold_testkit::etcd::{EtcdOptions, EtcdServer};
use leasehold_testkit::tls::Pki;

use crate::support::*;

/// A wrong setting is told within this, and never hangs.
const AT_ONCE: Duration = Duration::from_secs(8);
const PASSWORD: &str = "s3ntinel-p@ss w\u{f6}rd%#/";

async fn connect(config: EtcdConfig) -> Result<EtcdBackend, BackendError> {
    // Outlives every backend of this process.
    let watchdog = Watchdog::global().expect("a watchdog");
    let connecting = EtcdBackend::connect(config, watchdog.context());
    tokio::time::timeout(AT_ONCE, connecting).await.expect("it answers in time")
}

async fn refused(config: EtcdConfig) -> BackendError {
    let error = connect(config).await.expect_err("refused");
    assert_eq!(error.effect(), Effect::None, "{error}");
    let source = std::error::Error::source(&error).map(ToString::to_string);
    let shown = format!("{error} {error:?} {source:?}");
    assert!(!shown.contains("s3ntinel"), "{shown}");
    error
}

fn login(server: &EtcdServer, user: &str, password: &str) -> EtcdConfig {
    let mut config = config(server.addr());
    (config.user, config.password) = (Some(user.to_owned()), Some(Secret::new(password)));
    config
}

/// Logins and rights are told at connect, by what is wrong with them.
#[tokio::test]
async fn logins_and_rights() {
    let server = with_logins().start().expect("apt-get install etcd-server etcd-client");
    let error = refused(login(&server, "app", PASSWORD)).await;
    assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
    assert!(error.message().contains("switched off"), "{error}");

    server.add_user("app", PASSWORD, "leasehold/");
    server.enable_auth();
    let backend = connect(login(&server, "app", PASSWORD)).await.expect("let in");
    let held = grant(&backend, "n", TTL).await;
    let mut elsewhere = login(&server, "app", PASSWORD);
    elsewhere.prefix = "elsewhere".to_owned();
    // Less than the whole prefix: told by name, though the key of the tokens is there.
    let prefixes = |right: &str, keys: &str| {
        let role = format!("{right}-{}", keys.len());
        server.must(["user", "add", &role, "--new-user-password", PASSWORD]);
        server.must(["role", "add", &role]);
        server.must(["role", "grant-permission", &role, "--prefix=true", right, keys]);
        server.must(["role", "grant-permission", &role, "readwrite", "leasehold/meta"]);
        server.must(["user", "grant-role", &role, &role]);
        login(&server, &role, PASSWORD)
    };
    for (config, missing, there) in [
        (prefixes("read", "leasehold/"), "write leasehold/lease/", "read leasehold/"),
        (prefixes("write", "leasehold/"), "read leasehold/gone/", "write leasehold/lease/"),
        (prefixes("readwrite", "leasehold/lease/"), "write leasehold/gone/", "leasehold/lease/"),
    ] {
        let error = refused(config).await;
        assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
        assert!(error.message().contains(missing) && !error.message().contains(there), "{error}");
    }
    for (config, advice) in [
        (login(&server, "app", "s3ntinel-wrong"), "password"),
        (login(&server, "nobody", PASSWORD), "password"),
        (config(server.addr()), "login"),
        (elsewhere, "readwrite"),
    ] {
        let error = refused(config).await;
        assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
        assert!(error.message().contains(advice), "{error}");
    }
    // Logins are forgotten by a server that is started anew: what is held goes on, waiting too.
    server.restart().expect("a start");
    let (answer, _) =
        until("a renewal", Duration::from_secs(10), async || try_renew(&backend, &held).await.ok()).await;
    assert!(matches!(answer, RenewAnswer::Renewed { .. }), "{answer:?}");
    server.restart().expect("a start");
    until("a waiter", Duration::from_secs(10), async || backend.waiter(&request("n", TTL)).await.ok()).await;
}

/// Certificates that do not fit are told, and nothing hangs.
#[tokio::test]
async fn certificates() {
    let pki = Pki::new().expect("certificates");
    let server = EtcdOptions::new().tls(&pki, &pki.server(), true).start().expect("a server");
    let mut good = config(server.addr());
    good.encrypted = true;
    let client = pki.client();
    (good.tls.ca, good.tls.cert, good.tls.key) = (Some(pki.ca()), Some(client.cert), Some(client.key));
    let backend = connect(good.clone()).await.expect("let in");
    grant(&backend, "n", TTL).await;

    let told = |error: BackendError, kind: ErrorKind, word: &str| {
        assert_eq!(error.kind(), kind, "{error}");
        assert!(error.message().contains(word), "no {word:?} in {error}");
    };
    let mut wrong = good.clone();
    wrong.tls.ca = Some(pki.foreign_ca());
    told(refused(wrong).await, ErrorKind::ConfigInvalid, "tls_ca");
    let mut wrong = good.clone();
    wrong.tls.server_name = Some("elsewhere.invalid".to_owned());
    told(refused(wrong).await, ErrorKind::ConfigInvalid, "tls_server_name");
    let mut wrong = good.clone();
    wrong.tls.ca = Some("/nowhere/ca.pem".into());
    told(refused(wrong).await, ErrorKind::ConfigInvalid, "tls_ca");
    // The server closes the connection without a word.
    let mut wrong = good.clone();
    (wrong.tls.cert, wrong.tls.key) = (None, None);
    told(refused(wrong).await, ErrorKind::Unavailable, "tls_cert");
    let mut wrong = good.clone();
    (wrong.encrypted, wrong.tls) = (false, Default::default());
    told(refused(wrong).await, ErrorKind::Unavailable, "requires TLS");

    let expired = EtcdOptions::new().tls(&pki, &pki.expired_server(), false).start().expect("a server");
    good.endpoints = config(expired.addr()).endpoints;
    told(refused(good).await, ErrorKind::ConfigInvalid, "expired");
}

/// Nobody there, a frozen server, and a key of the tokens that holds something else.
#[tokio::test]
async fn absent_and_sick_servers() {
    let port = Port::pick().expect("a port");
    let error = refused(config(port.addr())).await;
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");

    let server = EtcdServer::plain().expect("a server");
    server.must(["put", "leasehold/meta", "something else"]);
    let error = refused(config(server.addr())).await;
    assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}");
    assert!(error.message().contains("epoch"), "deleting it would be no advice: {error}");

    server.freeze();
    let error = refused(config(server.addr())).await;
    assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");
    server.thaw();
}
