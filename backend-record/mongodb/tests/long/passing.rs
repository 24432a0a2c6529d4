//! Failures that pass: a server that is overloaded, or that fails during a login.

use leasehold_backend_common::Secret;
use leasehold_testkit::mongodb::bson::doc;
use leasehold_testkit::mongodb::{MongoServer, TEST_COMMANDS};
use leasehold_testkit::proxy::{Framing, Proxy};

use super::replication::answered;
use super::*;

const RATE_LIMIT_EXCEEDED: i32 = 462;
const OVERLOADED: &str = "SystemOverloadedError";
const RETRYABLE: &str = "RetryableError";

#[tokio::test]
async fn an_overload_costs_no_connection_at_a_login_or_later() {
    let server = MongoServer::start(&[TEST_COMMANDS]).expect("a server");
    let link = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
    server.fail(&["hello"], doc! { "times": 3 }, RATE_LIMIT_EXCEEDED, &[OVERLOADED, RETRYABLE]);
    let backend = connect(&config(link.addr(), "overload")).await.expect("connected");
    grant(&backend, "before").await;

    // Without the second label, the server may have begun the write.
    for (labels, effect) in [(&[OVERLOADED][..], Effect::Unknown), (&[OVERLOADED, RETRYABLE], Effect::None)] {
        server.fail(&["update"], doc! { "times": 1 }, RATE_LIMIT_EXCEEDED, labels);
        let error = backend.acquire(&request("job")).await.expect_err("it is overloaded");
        assert!(error.is_retryable() && error.effect() == effect, "{error}");
    }
    // Calls fail locally until the pause that the server asked for is over.
    let after = answered(async || backend.acquire(&request("after")).await).await;
    assert!(matches!(after, Attempt::Granted(_)), "{after:?}");
    assert_eq!(link.counts().connections, 2, "one to watch the server, and one for requests");

    server.fail(&["aggregate"], doc! { "times": 3 }, RATE_LIMIT_EXCEEDED, &[OVERLOADED, RETRYABLE]);
    connect(&config(link.addr(), "overload")).await.expect("its first read is repeated");
    assert_eq!(link.counts().connections, 4);
}

#[tokio::test]
async fn only_a_verdict_on_the_credentials_rejects_a_login() {
    let server = MongoServer::start(&[TEST_COMMANDS]).expect("a server");
    server.run("app", doc! { "createUser": "app", "pwd": "dummy", "roles": ["readWrite"] });
    let mut config = config(server.addr(), "verdict");
    (config.user, config.password) = (Some("app".to_owned()), Some(Secret::new("dummy")));
    for (code, kind, advice) in [
        (11600, ErrorKind::Unavailable, "error 11600"),
        (9_999_999, ErrorKind::Unavailable, "error 9999999"),
        (18, ErrorKind::PermissionDenied, "password"),
    ] {
        server.fail(&["saslContinue"], "alwaysOn", code, &[]);
        assert_refused(connect(&config).await, kind, advice);
    }
}
