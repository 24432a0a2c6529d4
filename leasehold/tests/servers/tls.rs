//! A lease over TLS, in whatever build this is: with all stores, or with one feature alone, as `cargo xtask test tls` runs
//! it. Each finds a crypto provider, and never two.

#![cfg(any(feature = "etcd", feature = "mysql", feature = "postgres", feature = "redis", feature = "zk"))]

use std::path::Path;
use std::time::Duration;

use leasehold::{ErrorKind, LeaseClient, Settings, Wait, Watchdog, connect};
use leasehold_testkit::tls::Pki;

/// A first handshake on a busy machine takes seconds.
const PATIENCE: Duration = Duration::from_secs(20);

/// Takes a name and gives it back. `url` ends where parameters follow. A server whose certificate a stranger signed is
/// refused: so it is TLS, and somebody looks.
async fn leases_over_tls(url: &str, pki: &Pki) {
    let watchdog = Watchdog::start().expect("threads");
    let trusting = |ca: &Path| {
        let patience = PATIENCE.as_millis();
        format!("{url}tls_ca={}&connect_timeout={patience}ms&op_timeout={patience}ms", ca.display())
    };
    let backend = connect(&trusting(&pki.ca()), &watchdog).await.expect("trusted");
    let client = LeaseClient::with_operation_timeout(backend, &watchdog, PATIENCE);
    let settings = Settings::new().ttl(Duration::from_secs(10));
    let name = "over/tls".parse().expect("legal");
    let lease = client.acquire(&name, &settings, Wait::AtMost(PATIENCE)).await.expect("granted");
    lease.release().await.expect("released");
    client.shutdown(PATIENCE).await;
    let error = connect(&trusting(&pki.foreign_ca()), &watchdog).await.expect_err("a stranger");
    assert_eq!(error.kind(), ErrorKind::ConfigInvalid, "{error}");
}

#[cfg(feature = "etcd")]
#[tokio::test]
async fn etcds() {
    let pki = Pki::new().expect("certificates");
    let options = leasehold_testkit::etcd::EtcdOptions::new().tls(&pki, &pki.server(), false);
    let server = options.start().expect("apt-get install etcd-server");
    leases_over_tls(&format!("etcds://{}/?", server.addr()), &pki).await;
}

#[cfg(feature = "mysql")]
#[tokio::test]
async fn mysql_verify_full() {
    let pki = Pki::new().expect("certificates");
    let files = [("cert", pki.server().cert), ("key", pki.server().key)];
    let options = files.map(|(what, path)| format!("--ssl-{what}={}", path.display()));
    let server = leasehold_testkit::mysql::MysqlServer::start(&options).expect("a server");
    leases_over_tls(&format!("mysql://root@{}/app?sslmode=verify-full&", server.addr()), &pki).await;
}

#[cfg(feature = "postgres")]
#[tokio::test]
async fn postgres_verify_full() {
    let pki = Pki::new().expect("certificates");
    let options = leasehold_testkit::postgres::PostgresOptions::new().tls(&pki, &pki.server());
    let server =
        options.access("hostssl all all 127.0.0.1/32 trust").start().expect("apt-get install postgresql");
    let url = format!("postgres://postgres@{}/postgres?sslmode=verify-full&", server.addr());
    leases_over_tls(&url, &pki).await;
}

#[cfg(feature = "redis")]
#[tokio::test]
async fn rediss() {
    use leasehold_testkit::redis::{ClientAuth, RedisOptions};
    let pki = Pki::new().expect("certificates");
    let options = RedisOptions::new().tls(&pki, &pki.server(), ClientAuth::None);
    let server = options.start().expect("apt-get install redis-server");
    leases_over_tls(&format!("rediss://{}/0?", server.addr()), &pki).await;
}

#[cfg(feature = "zk")]
#[tokio::test]
async fn zks() {
    let pki = Pki::new().expect("certificates");
    let options = leasehold_testkit::zk::ZkOptions::new().tls(&pki, &pki.server(), false);
    let server =
        options.sessions(Duration::from_secs(1), leasehold_testkit::zk::ZkOptions::SESSION_MAX).start();
    let server = server.expect("apt-get install zookeeper");
    leases_over_tls(&format!("zks://{}/?", server.secure_addr()), &pki).await;
}
