//! A replica set whose members fail.

use leasehold_core::{Durability, LeaseClient, Page, RenewAnswer, Renewal};
use leasehold_testkit::mongodb::bson::doc;
use leasehold_testkit::mongodb::{MongoServer, MongoSet};
use leasehold_testkit::proxy::{Action, Framing, Proxy, When};

use super::*;

/// The result of the first call that the store answers.
pub(crate) async fn answered<T>(call: impl AsyncFn() -> Result<T, BackendError>) -> T {
    let began = std::time::Instant::now();
    loop {
        match call().await {
            Ok(answer) => return answer,
            Err(error) => assert!(error.is_retryable() && began.elapsed() < 3 * PATIENCE, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn a_client_follows_a_failover_although_its_url_names_only_the_old_primary() {
    let set = MongoSet::start().expect("a replica set");
    let old = set.primary();
    let mut config = config(old.addr(), "follow");
    let backend = connect(&config).await.expect("connected");
    assert_eq!(backend.profile().durability, Durability::Replicated);
    let held = grant(&backend, "job").await;

    config.replica_set = Some("another".to_owned());
    assert_refused(connect(&config).await, ErrorKind::ConfigInvalid, "replicaSet");
    config = super::config(set.others(old).next().expect("a secondary").addr(), "follow");
    config.is_direct = true;
    assert_refused(connect(&config).await, ErrorKind::Unavailable, "not the primary");

    set.replace_primary();
    let seen = answered(async || backend.inspect(&held.name).await).await;
    assert_eq!(seen.holder().map(|holder| holder.token), Some(held.token));
}

#[tokio::test]
async fn a_primary_without_its_majority_answers_no_read_and_no_list() {
    let set = MongoSet::start().expect("a replica set");
    let primary = set.primary();
    let mut config = config(primary.addr(), "alone");
    config.op_timeout = Duration::from_secs(2);
    let backend = answered(async || connect(&config).await).await;
    let (name, admin) = (request("job").name, backend.facets().admin.expect("offered"));
    answered(async || backend.inspect(&name).await).await;

    // It cannot tell this from another member having taken over.
    set.hold_replication();
    assert_eq!(backend.inspect(&name).await.expect_err("it may be stale").kind(), ErrorKind::Timeout);
    assert_eq!(admin.list("", &Page::first()).await.expect_err("it may be stale").kind(), ErrorKind::Timeout);
    assert!(primary.is_primary());
}

/// The suite's failover case stops replication before an acquire, whose first read then already waits.
#[tokio::test]
async fn a_write_that_only_the_primary_has_is_no_grant() {
    let set = MongoSet::start().expect("a replica set");
    let link = Proxy::start(set.primary().addr(), Framing::Reads).expect("a proxy");
    let mut config = config(link.addr(), "unconfirmed");
    (config.is_direct, config.op_timeout) = (true, Duration::from_secs(8));
    let backend = connect(&config).await.expect("connected");
    grant(&backend, "first").await;
    let (write, request) =
        (link.once(When::request().containing("writeConcern"), Action::Hold), request("job"));
    let stop_replication = async {
        while write.hits() == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        set.hold_replication();
        write.release();
    };
    let both = async { tokio::join!(backend.acquire(&request), stop_replication).0 };
    let error =
        tokio::time::timeout(3 * PATIENCE, both).await.expect("the write is held").expect_err("no majority");
    assert_eq!(error.effect(), Effect::Unknown, "{error}");
    assert!(error.message().contains("has not confirmed the write"), "{error}");
    let count = doc! { "count": "unconfirmed_records", "query": { "_id": "lease/job" } };
    assert_eq!(set.primary().run("app", count).get_i32("n").ok(), Some(1), "the primary has applied it");

    let connections = link.counts().connections;
    for _ in 0..2 {
        backend.inspect(&request.name).await.expect_err("no majority");
    }
    assert_eq!(link.counts().connections, connections, "the server has answered every request");
}

#[tokio::test]
async fn only_the_refreshes_of_a_waiter_reach_the_oplog() {
    let server = MongoServer::start(&["--replSet=rs", "--oplogSize=64"]).expect("a server");
    server.run("admin", doc! { "replSetInitiate": {} });
    let config = config(server.addr(), "oplog");
    let backend = answered(async || connect(&config).await).await;
    assert_eq!(backend.profile().durability, Durability::Disk);
    grant(&backend, "job").await;
    let oplog = || {
        let sum = doc! { "_id": 0, "entries": { "$sum": 1.0 }, "bytes": { "$sum": { "$toDouble": { "$bsonSize": "$$ROOT" } } } };
        let reply = server
            .run("local", doc! { "aggregate": "oplog.rs", "pipeline": [{ "$group": sum }], "cursor": {} });
        let batch =
            reply.get_document("cursor").and_then(|cursor| cursor.get_array("firstBatch")).expect("a batch");
        let sum = batch[0].as_document().expect("a sum");
        (["entries", "bytes"].map(|name| sum.get_f64(name).expect("a number")), std::time::Instant::now())
    };
    let lock = LeaseClient::new(backend, &WATCHDOG).lock("job");
    let waiter = tokio::spawn(async move { lock.acquire().await.map(drop) });
    // A new waiter polls more often.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let (before, began) = oplog();
    tokio::time::sleep(Duration::from_secs(10)).await;
    let (after, ended) = oplog();
    let [entries, bytes] = [0, 1].map(|at| (after[at] - before[at]) / (ended - began).as_secs_f64());
    println!("{entries:.1} entries and {bytes:.0} bytes a second");
    assert!(!waiter.is_finished() && (0.2..1.5).contains(&entries));
}

#[tokio::test]
async fn doctor_warns_about_an_arbiter() {
    let [data, arbiter] =
        [(); 2].map(|()| MongoServer::start(&["--replSet=rs", "--oplogSize=64"]).expect("a server"));
    let members = [
        doc! { "_id": 0, "host": data.addr().to_string() },
        doc! { "_id": 1, "host": arbiter.addr().to_string(), "arbiterOnly": true },
    ];
    data.run("admin", doc! { "replSetInitiate": { "_id": "rs", "members": members.as_slice() } });
    let backend = answered(async || connect(&config(data.addr(), "arbiter")).await).await;
    assert_eq!(findings(&backend).await, ["LH755: the primary lists an arbiter"]);
}

/// For some time, the secondary still reports its progress to the silent member, and the new primary learns of it only
/// from heartbeats.
#[tokio::test]
async fn the_default_timeouts_renew_as_soon_as_a_silent_primary_is_replaced() {
    let set = MongoSet::start().expect("a replica set");
    let old = set.primary();
    let config = MongodbConfig::new("127.0.0.1", old.addr().port());
    let backend = answered(async || connect(&config).await).await;
    let held = grant(&backend, "job").await;
    let renew = async || {
        let renewal = Renewal::new(held.claim(), held.ttl, WATCHDOG.context().now());
        backend.renew(&[renewal]).await.remove(0)
    };

    assert!(old.proc().freeze());
    renew().await.expect_err("the primary is silent");
    let new = leasehold_testkit::eventually(6 * PATIENCE, "a member is elected", || {
        set.others(old).find(|member| member.is_primary())
    });
    new.run("app", doc! { "insert": "plain", "documents": [{}], "writeConcern": { "w": "majority" } });
    let answer = renew().await;
    assert!(matches!(answer, Ok(RenewAnswer::Renewed { .. })), "{answer:?}");
}
