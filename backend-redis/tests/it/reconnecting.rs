//! Connections that end while the client is idle or waiting.

use std::time::Duration;

use leasehold_core::{ErrorKind, LeaseBackend, RenewAnswer, Watchdog};
use leasehold_redis::{RedisBackend, RedisConfig};
use leasehold_testkit::Scratch;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::redis::RedisOptions;

use crate::support::*;

/// From the proxy's idle timeout to the next renewal.
const IDLE: Duration = Duration::from_millis(300);

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_closed_while_idle_fails_no_renewal() {
    let fixture = Fixture::new().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    for close in [Proxy::cut, Proxy::reset] {
        assert!(close(&fixture.proxy) > 0);
        tokio::time::sleep(IDLE).await;
        assert!(matches!(renew(&fixture.backend, &held).await, RenewAnswer::Renewed { .. }));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_subscription_returns_when_the_password_file_follows() {
    let (files, watchdog) = (Scratch::new(), Watchdog::start().expect("a watchdog"));
    let options = RedisOptions::new().password("unused").user("app", "unused", "~* &* +@all");
    let (server, file) = (options.start().expect("apt-get install redis-server"), files.join("password"));
    // With RESP2 the subscription logs in by itself.
    for protocol in ["resp3", "resp2"] {
        server.must(["ACL", "SETUSER", "app", "resetpass", ">0ld-s3cret"]);
        std::fs::write(&file, "0ld-s3cret").expect("own directory");
        let params =
            [("password_file", file.to_str().expect("text")), ("protocol", protocol), ("user", "app")];
        let config = RedisConfig::from_params(config(server.addr()).address, None, params).expect("legal");
        let backend = RedisBackend::connect(config, watchdog.context()).await.expect("connect");
        grant(&backend, protocol, TTL).await;
        let _waiter = backend.waiter(&request(protocol, TTL)).await.expect("subscribed");

        server.must(["ACL", "SETUSER", "app", "resetpass", ">n3w-s3cret"]);
        server.must(["CLIENT", "KILL", "USER", "app"]);
        let is_refused = async || {
            let error = backend.waiter(&request("other", TTL)).await.err()?;
            (error.kind() == ErrorKind::PermissionDenied).then_some(())
        };
        until("the old password is refused", TTL, is_refused).await;
        std::fs::write(&file, "n3w-s3cret").expect("own directory");
        let listeners = || server.must(["PUBSUB", "CHANNELS", "lh:default:{\\?*"]).items().len();
        until("the waiter listens again", TTL, async || (listeners() == 1).then_some(())).await;
        grant(&backend, &format!("after-{protocol}"), TTL).await;
    }
}
