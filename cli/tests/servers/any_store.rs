//! The example that runs on every store by its URL alone, on every store of the program.

#![cfg(all(feature = "sqlite", feature = "postgres", feature = "redis", feature = "zk"))]

#[allow(clippy::module_inception)]
#[allow(dead_code, unreachable_pub, reason = "its `main` reads the URL from the command line")]
#[path = "../../../leasehold/examples/any_store.rs"]
mod any_store;

use leasehold_testkit::Scratch;
#[cfg(feature = "etcd")]
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::zk::ZkServer;

#[tokio::test(flavor = "multi_thread")]
async fn one_program_runs_on_every_store() {
    let scratch = Scratch::new();
    let redis = RedisServer::plain().expect("a server");
    let zk = ZkServer::plain().expect("a server");
    let server = PostgresServer::plain().expect("a server");
    let postgres = format!("postgres://postgres@{}/postgres", server.addr());
    #[cfg(feature = "etcd")]
    let etcd = EtcdServer::plain().expect("a server");
    #[cfg(feature = "mysql")]
    let mysql = leasehold_testkit::mysql::MysqlServer::start(&[]).expect("a server");
    for url in [
        "memory://any".to_owned(),
        format!("sqlite://{}", scratch.join("leases.db").display()),
        redis.url(),
        format!("zk://{}", zk.addr()),
        format!("{postgres}?mode=advisory"),
        postgres,
        #[cfg(feature = "mysql")]
        format!("jdbc:mysql://{}/app?user=root", mysql.addr()),
        #[cfg(feature = "etcd")]
        format!("etcd://{}", etcd.addr()),
    ] {
        let first = any_store::work_once(&url).await.expect(&url);
        let second = any_store::work_once(&url).await.expect(&url);
        assert!(first < second, "{url}: {first}, {second}");
    }
}
