//! A sharded cluster, whose routers have clocks of their own and know only the databases that were written to.

use leasehold_backend_common::Secret;
use leasehold_core::{Page, RenewAnswer, Renewal};
use leasehold_testkit::mongodb::MongoCluster;
use leasehold_testkit::mongodb::bson::{Bson, doc};

use super::replication::answered;
use super::*;

static CLUSTER: LazyLock<MongoCluster> = LazyLock::new(|| MongoCluster::secured().expect("a cluster"));

/// The settings of a new user of `database`, which gets no shard by that.
fn user(database: &str, role: &str) -> MongodbConfig {
    CLUSTER.router().run(database, doc! { "createUser": "app", "pwd": "dummy", "roles": [role] });
    let mut config = config(CLUSTER.router().addr(), "leasehold");
    config.database = Some(database.to_owned());
    (config.user, config.password) = (Some("app".to_owned()), Some(Secret::new("dummy")));
    config
}

fn user_with_actions(database: &str, actions: &[&str]) -> MongodbConfig {
    let privilege =
        doc! { "resource": { "db": database, "collection": "leasehold_records" }, "actions": actions };
    let role = doc! { "createRole": "least", "privileges": [privilege], "roles": Vec::<Bson>::new() };
    CLUSTER.router().run(database, role);
    user(database, "least")
}

#[tokio::test]
async fn the_first_call_works_before_the_database_exists_and_after_it_is_dropped() {
    let actions = ["find", "insert", "update", "remove", "listIndexes", "collStats"];
    let backend = connect(&user_with_actions("first", &actions)).await.expect("connected");
    grant(&backend, "job").await;
    assert_eq!(findings(&backend).await, [""; 0]);
    CLUSTER.router().run("first", doc! { "dropDatabase": 1 });
    grant(&backend, "job").await;
}

#[tokio::test]
async fn a_user_who_only_reads_finds_an_unused_store_empty() {
    let backend = connect(&user("unused", "read")).await.expect("connected");
    assert!(backend.inspect(&request("job").name).await.expect("inspected").holder().is_none());
    backend.facets().admin.expect("offered").list("", &Page::first()).await.expect("listed");
    assert_refused(backend.acquire(&request("job")).await, ErrorKind::PermissionDenied, "init --print");
}

#[tokio::test]
async fn a_router_whose_clock_is_ahead_expires_no_lease() {
    let mut config = user("clocks", "readWrite");
    let (holder, mut request) = (connect(&config).await.expect("connected"), request("job"));
    let ahead = CLUSTER.router_ahead(600).expect("a router");
    request.store_ttl = Duration::from_secs(300);
    assert!(matches!(holder.acquire(&request).await, Ok(Attempt::Granted(_))));

    config.hosts[0].1 = Some(ahead.addr().port());
    let rival = connect(&config).await.expect("connected");
    let attempt = rival.acquire(&super::request("job")).await;
    assert!(matches!(attempt, Ok(Attempt::Held(_))), "{attempt:?}");
}

#[tokio::test]
async fn a_user_who_cannot_get_the_shards_time_has_leases_and_a_warning() {
    let config = user_with_actions("timeless", &["find", "insert", "update", "remove", "listIndexes"]);
    let backend = connect(&config).await.expect("connected");
    grant(&backend, "job").await;
    assert_eq!(findings(&backend).await, ["LH757: collStats is denied on timeless.leasehold_records"]);
}

#[tokio::test]
async fn a_holder_keeps_its_lease_when_it_may_no_longer_get_the_shards_time() {
    let config = user_with_actions("revoked", &["find", "insert", "update", "collStats"]);
    let backend = connect(&config).await.expect("connected");
    let held = grant(&backend, "job").await;
    let stats =
        doc! { "resource": { "db": "revoked", "collection": "leasehold_records" }, "actions": ["collStats"] };
    CLUSTER.router().run("revoked", doc! { "revokePrivilegesFromRole": "least", "privileges": [stats] });
    let renewal = || [Renewal::new(held.claim(), held.ttl, WATCHDOG.context().now())];
    let renewed = answered(async || backend.renew(&renewal()).await.remove(0)).await;
    assert!(matches!(renewed, RenewAnswer::Renewed { .. }), "{renewed:?}");
}

#[tokio::test]
async fn doctor_finds_a_capped_collection_through_a_router() {
    CLUSTER.router().run("capped", doc! { "create": "leasehold_records", "capped": true, "size": 4096 });
    let backend = connect(&user("capped", "readWrite")).await.expect("connected");
    assert_eq!(findings(&backend).await, ["LH756: leasehold_records is capped"]);
}
