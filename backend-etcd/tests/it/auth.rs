//! Logins that a server does not know any more.

use std::time::Duration;

use leasehold_core::{LeaseBackend, RenewAnswer, Watchdog};
use leasehold_etcd::{EtcdBackend, EtcdConfig, Secret};
use leasehold_testkit::Scratch;
use leasehold_testkit::etcd::EtcdServer;

use crate::support::*;

const PASSWORD: &str = "a password";
const SOON: Duration = Duration::from_secs(15);

async fn connect(server: &EtcdServer, watchdog: &Watchdog) -> EtcdBackend {
    let mut config = config(server.addr());
    (config.user, config.password) = (Some("app".to_owned()), Some(Secret::new(PASSWORD)));
    EtcdBackend::connect(config, watchdog.context()).await.expect("let in")
}

/// B60: users and roles are changed under a client; what it holds goes on, and it goes on acquiring and waiting. Once
/// with logins that hold the revision of the users' store (JWT), once with simple ones.
#[tokio::test]
async fn a_change_of_users_ends_nobody() {
    let dir = Scratch::new();
    let key = dir.join("key");
    std::fs::write(&key, "a key that signs logins in a test").expect("written");
    let jwt = format!("--auth-token=jwt,priv-key={},sign-method=HS256,ttl=10m", key.display());
    for option in [jwt.as_str(), "--auth-token=simple"] {
        let server = with_logins().arg(option).start().expect("apt-get install etcd-server etcd-client");
        server.add_user("app", PASSWORD, "leasehold/");
        server.enable_auth();
        let watchdog = Watchdog::start().expect("a watchdog");
        let backend = connect(&server, &watchdog).await;
        let held = grant(&backend, "held", TTL).await;
        renew(&backend, &held).await;
        for change in 0..3 {
            server.must(["user", "add", &format!("other{change}"), "--new-user-password", "x"]);
            let before = backend.counters().0;
            assert!(matches!(renew(&backend, &held).await, RenewAnswer::Renewed { .. }), "{option}");
            let short = grant(&backend, "n", TTL).await;
            release(&backend, &short).await;
            // The server looks at the users again before it watches: its first answer may be a refusal.
            until("a waiter", SOON, async || backend.waiter(&request("held", TTL)).await.ok()).await;
            assert!(backend.counters().0 - before < 12, "{option}: asked again and again");
        }
        // A right that is taken away is told.
        server.must(["role", "revoke-permission", "app", "--prefix=true", "leasehold/"]);
        let error = try_attempt(&backend, &request("n", TTL)).await.expect_err("no right");
        assert_eq!(error.kind(), leasehold_core::ErrorKind::PermissionDenied, "{error}");
        server.must(["role", "grant-permission", "app", "--prefix=true", "readwrite", "leasehold/"]);
        assert!(matches!(renew(&backend, &held).await, RenewAnswer::Renewed { .. }), "{option}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_waiter_connects_again_when_the_password_file_follows() {
    let (files, watchdog) = (Scratch::new(), Watchdog::start().expect("a watchdog"));
    let server = with_logins().start().expect("apt-get install etcd-server etcd-client");
    server.add_user("app", PASSWORD, "leasehold/");
    server.enable_auth();
    let file = files.join("password");
    std::fs::write(&file, PASSWORD).expect("own directory");
    let params = [("user", "app"), ("password_file", file.to_str().expect("text"))];
    let config = EtcdConfig::from_params(
        "etcd",
        [(server.addr().ip().to_string(), Some(server.addr().port()))],
        "",
        None,
        params,
    );
    let backend = EtcdBackend::connect(config.expect("legal"), watchdog.context()).await.expect("let in");

    // `user passwd` reads standard input.
    server.must(["user", "delete", "app"]);
    server.must(["role", "delete", "app"]);
    server.add_user("app", "another password", "leasehold/");
    let error = backend.waiter(&request("n", TTL)).await.expect_err("the old password");
    assert_eq!(error.kind(), leasehold_core::ErrorKind::PermissionDenied, "{error}");
    std::fs::write(&file, "another password").expect("own directory");
    until("a waiter", SOON, async || backend.waiter(&request("m", TTL)).await.ok()).await;
    grant(&backend, "free", TTL).await;
}
