//! Closed connections and changed logins.

use leasehold_core::{ErrorKind, RenewAnswer};
use leasehold_testkit::Scratch;
use leasehold_testkit::proxy::{Action, When};
use leasehold_testkit::zk::ZkOptions;
use leasehold_zk::ZkConfig;
use zookeeper_client::{Acl, AuthId, Permission};

use crate::support::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_closed_while_idle_fails_no_renewal() {
    let fixture = Fixture::new().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    assert!(fixture.proxy.cut() > 0);
    until("it reconnects unasked", TTL, async || (fixture.proxy.connections() > 0).then_some(())).await;
    assert!(matches!(renew(&fixture.backend, &held).await, RenewAnswer::Renewed { .. }));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_longer_session_opened_just_after_a_reconnect_is_kept() {
    let fixture = Fixture::with(ZkOptions::new(), |config| config.op_timeout = TTL / 3).await;
    let (operator, shorter) = (fixture.operator().await, TTL / 2);
    grant(&fixture.backend, "short", shorter).await;

    // After a reconnect, the client probes the server's limit: a connect request with this timeout and session id 0.
    let timeout = i32::try_from(shorter.as_millis()).expect("seconds").to_be_bytes();
    let probe =
        fixture.proxy.once(When::request().containing([&timeout[..], &[0; 8]].concat()), Action::Hold);
    assert!(fixture.proxy.cut() > 0);
    probe.wait_hits(1, TTL);
    let held = grant(&fixture.backend, "long", TTL).await;
    let nodes = operator.children(&dir("long")).await;
    probe.release();
    until("the probe ends", TTL, async || (fixture.proxy.connections() == 2).then_some(())).await;

    assert!(matches!(renew(&fixture.backend, &held).await, RenewAnswer::Renewed { .. }));
    assert_eq!(operator.children(&dir("long")).await, nodes, "the lease moved to another session");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_client_logs_in_again_when_the_password_file_follows() {
    let (files, server) = (Scratch::new(), ZkOptions::new().start().expect(NEEDS));
    let file = files.join("password");
    std::fs::write(&file, "0ld-s3cret").expect("own directory");
    let params = [("user", "app"), ("password_file", file.to_str().expect("text"))];
    let mut settings = ZkConfig::from_params(
        "zk",
        [(server.addr().ip().to_string(), Some(server.addr().port()))],
        "",
        None,
        params,
    )
    .expect("legal");
    settings.connect_timeout = config(server.addr()).connect_timeout;
    let app = Rival::with(settings).await;
    let held = grant(&app.backend, "held", TTL).await;

    // The directory of the names passes to the new login alone, by way of an open ACL.
    let old = Operator::with(server.addr(), Some("app:0ld-s3cret")).await;
    old.allow("/leasehold/lease", Permission::ALL).await;
    let new = Operator::with(server.addr(), Some("app:n3w-s3cret")).await;
    let acl = [Acl::new(Permission::ALL, AuthId::authed())];
    new.0.set_acl("/leasehold/lease", &acl, None).await.expect("an operator may");
    let error = try_attempt(&app.backend, &request("a", TTL)).await.expect_err("the old password");
    assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");

    std::fs::write(&file, "n3w-s3cret").expect("own directory");
    until("a grant", TTL / 3, async || try_attempt(&app.backend, &request("b", TTL)).await.ok()).await;
    // Another TTL takes a new session.
    grant(&app.backend, "c", TTL / 2).await;
    assert!(matches!(renew(&app.backend, &held).await, RenewAnswer::Renewed { .. }));
}
