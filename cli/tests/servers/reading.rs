//! Commands that only read create nothing. `long/record_stores.rs` has Kubernetes and S3.

#![cfg(all(feature = "mysql", feature = "postgres", feature = "redis", feature = "sqlite", feature = "zk"))]

use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::zk::ZkServer;

use crate::common::reading::creates_nothing;
use crate::common::{Bench, finish};

#[test]
fn the_default_store_is_named_and_not_created() {
    let bench = Bench::new();
    let ran = |args: &[&str]| finish(bench.program_without_store().args(args));
    for exists in [false, true] {
        let seen = ran(&["inspect", "j"]);
        assert!(seen.code == 0 && seen.stderr.contains("default store, sqlite:///"), "{seen:?}");
        assert_eq!((bench.exists("home"), seen.stderr.contains("reads as empty")), (exists, !exists));
        assert_eq!(ran(&["run", "-q", "j", "--", "true"]).stderr, "");
    }
}

#[test]
fn the_steps_of_a_pipeline_name_the_default_store() {
    let bench = Bench::new();
    let ran = |line: &str| finish(bench.program_without_store().args(line.split(' ')));
    for line in ["release j --token 7", "check j --token 7"] {
        let seen = ran(line);
        assert!(seen.code == 76 && seen.stderr.contains("default store, sqlite:///"), "{seen:?}");
        assert!(!bench.exists("home"), "{line}");
    }
    let acquired = ran("--store local acquire j --for 1h");
    assert_eq!((acquired.code, acquired.stderr.as_str()), (0, ""));
    assert_eq!(ran(&format!("release j --token {}", acquired.stdout.trim())).code, 0);
}

#[test]
fn sqlite_alone_in_a_quorum_and_in_a_migration() {
    for url in [
        "sqlite:new/a.db",
        "quorum:?node=sqlite:new/a.db&node=sqlite:new/b.db&node=sqlite:new/c.db",
        "migrate:?from=sqlite:new/a.db&to=sqlite:new/b.db",
    ] {
        let bench = Bench::new();
        creates_nothing(&bench, url, || bench.exists("new"));
    }
}

#[test]
fn a_file_without_tables_is_left_as_it_is() {
    let bench = Bench::new();
    std::fs::write(bench.path("app.db"), "").expect("written");
    for (url, code) in [("sqlite:app.db", 0), ("sqlite:app.db/a.db", 78), ("sqlite:a.db?schema=refuse", 78)] {
        assert_eq!(bench.ran(&["--store", url, "list"]).code, code, "{url}");
    }
    assert!(std::fs::read(bench.path("app.db")).expect("there").is_empty());
}

#[test]
fn postgres() {
    let server = PostgresServer::plain().expect("a server");
    let url = |user: &str, query: &str| format!("postgres://{user}@{}/postgres?{query}", server.addr());
    let objects = || server.sql("SELECT (SELECT count(*) FROM pg_namespace), count(*) FROM pg_class");
    for query in ["namespace=typo", "namespace=public&mode=advisory"] {
        creates_nothing(&Bench::new(), &url("postgres", query), objects);
    }
    server.sql("CREATE ROLE worker LOGIN");
    assert_eq!(Bench::new().ran(&["--store", &url("worker", ""), "list"]).code, 77);
}

#[test]
fn mysql() {
    let (bench, server) = (Bench::new(), MysqlServer::start(&[]).expect("a server"));
    server.sql("CREATE USER worker@'127.0.0.1'; GRANT SELECT, INSERT, UPDATE ON app.* TO worker@'127.0.0.1'");
    let denied = bench.ran(&["--store", &format!("mysql://worker@{}/app", server.addr()), "list"]);
    assert!(denied.code == 77 && denied.stderr.contains("CREATE"), "{denied:?}");
    creates_nothing(&bench, &format!("mysql://root@{}/app", server.addr()), || server.sql("SHOW TABLES"));
}

#[test]
fn redis_alone_and_in_a_quorum() {
    let servers = [(); 3].map(|()| RedisServer::plain().expect("a server"));
    let hosts = servers.each_ref().map(|server| server.addr().to_string()).join(",");
    // The leases of a quorum's probes expire by themselves.
    let lasting = "local n = 0 for _, key in ipairs(redis.call('KEYS', '*')) do \
                   if redis.call('PTTL', key) == -1 or key:find('first') then n = n + 1 end end return n";
    for url in [servers[0].url(), format!("redis+quorum://{hosts}")] {
        servers[0].must(["FLUSHALL"]);
        let keys = || servers.each_ref().map(|server| format!("{:?}", server.must(["EVAL", lasting, "0"])));
        creates_nothing(&Bench::new(), &url, keys);
    }
}

#[test]
fn zookeeper() {
    let server = ZkServer::plain().expect("a server");
    creates_nothing(&Bench::new(), &format!("zk://{}/a/b", server.addr()), || {
        server.number("zk_znode_count")
    });
}

#[cfg(feature = "etcd")]
#[test]
fn etcd() {
    let server = leasehold_testkit::etcd::EtcdServer::plain().expect("a server");
    creates_nothing(&Bench::new(), &format!("etcd://{}", server.addr()), || {
        server.must(["get", "", "--prefix"])
    });
}
