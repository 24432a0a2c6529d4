//! Reads of a replica set: none waits for the journal's timer, and no answer rests on a write that is rolled back.

use std::sync::{Arc, Mutex};

use leasehold_backend_common::Secret;
use leasehold_conformance::fixtures::join_queue;
use leasehold_core::{Fenced, LeaseClient, Page, ReleaseRequest, RenewAnswer, Renewal, Token};
use leasehold_testkit::mongodb::bson::doc;
use leasehold_testkit::mongodb::{MongoServer, MongoSet, ROOT};
use leasehold_testkit::proxy::{Action, Framing, Proxy, When};

use super::replication::answered;
use super::*;

fn renewal(held: &Grant) -> [Renewal; 1] {
    [Renewal::new(held.claim(), held.ttl, WATCHDOG.context().now())]
}

fn release(held: &Grant) -> ReleaseRequest {
    ReleaseRequest::new(held.claim(), WATCHDOG.context().now())
}

#[tokio::test]
async fn only_a_client_that_may_not_write_leaves_its_proofs_to_the_server() {
    let server = MongoServer::secured(&[]).expect("a set of one");
    server.run(
        "admin",
        doc! { "createUser": "viewer", "pwd": "viewer", "roles": [{ "role": "read", "db": "app" }] },
    );
    let link = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
    let [commands, linearizable] = ["timer_records", "linearizable"]
        .map(|text| link.always(When::request().containing(text), Action::Watch));
    let log_in = async |user: &str| {
        let mut config = config(link.addr(), "timer");
        (config.user, config.password) = (Some(user.to_owned()), Some(Secret::new(user)));
        (config.auth_source, config.is_direct) = (Some("admin".to_owned()), true);
        connect(&config).await.expect("connected")
    };

    let backend = log_in(ROOT).await;
    let before = commands.hits();
    let held = grant(&backend, "job").await;
    assert!(matches!(backend.renew(&renewal(&held)).await[0], Ok(RenewAnswer::Renewed { .. })));
    backend.release(&release(&held)).await.expect("released");
    assert_eq!(commands.hits() - before, 6, "each call is one read and one write");

    let (held, facets) = (grant(&backend, "job").await, backend.facets());
    assert!(matches!(backend.acquire(&request("job")).await, Ok(Attempt::Held(_))));
    for _ in 0..2 {
        facets.fenced.expect("offered").advance(&held.name, held.token).await.expect("fenced");
    }
    assert_eq!(facets.admin.expect("offered").list("", &Page::first()).await.expect("listed").len(), 1);
    assert_eq!(linearizable.hits(), 0);

    let viewer = log_in("viewer").await;
    let listed = viewer.facets().admin.expect("offered").list("", &Page::first()).await.expect("listed");
    assert_eq!(listed[0].holder().map(|holder| holder.token), Some(held.token));
}

#[tokio::test]
async fn no_answer_rests_on_writes_that_a_failover_rolls_back() {
    let set = MongoSet::start().expect("a replica set");
    let mut config = config(set.primary().addr(), "rolled");
    config.op_timeout = Duration::from_secs(2);
    let backend = answered(async || connect(&config).await).await;
    let take = async |name| match answered(async || backend.acquire(&request(name)).await).await {
        Attempt::Granted(held) => held,
        Attempt::Held(held) => panic!("{name} is not free: {held:?}"),
    };
    let (held, facets) = (take("job").await, backend.facets());
    let (fenced, admin) = (facets.fenced.expect("offered"), facets.admin.expect("offered"));
    let later = Token::from_parts(0, held.token.native() + 1).expect("a token");
    let lock = LeaseClient::new(answered(async || connect(&config).await).await, &WATCHDOG).lock("job");
    let waiter =
        join_queue(&backend, &held.name, 1, |observer| async move { lock.acquire_observed(observer).await })
            .await;

    // The primary applies each of these, and shows it to unproven reads.
    set.hold_replication();
    let (ghost, freed) = (request("ghost"), release(&held));
    let unconfirmed =
        tokio::join!(backend.release(&freed), backend.acquire(&ghost), fenced.advance(&held.name, later));
    assert!(matches!(unconfirmed, (Err(_), Err(_), Err(_))), "{unconfirmed:?}");
    let (rival, renewals) = (request("ghost"), renewal(&held));
    let (renewed, released, refused, stale, repeated, raised) = tokio::join!(
        backend.renew(&renewals),
        backend.release(&freed),
        backend.acquire(&rival),
        fenced.advance(&held.name, held.token),
        fenced.advance(&held.name, later),
        admin.raise_epoch(),
    );
    let answers = (&renewed[0], released, refused, stale, repeated, raised);
    assert!(matches!(answers, (Err(_), Err(_), Err(_), Err(_), Err(_), Err(_))), "{answers:?}");
    let applied = doc! { "count": "rolled_records", "query": { "_id": { "$in": ["lease/ghost", "values/job", "meta"] } } };
    assert_eq!(set.primary().run("app", applied).get_i32("n").ok(), Some(3));

    set.replace_primary();
    let renewed = answered(async || backend.renew(&renewal(&held)).await.remove(0)).await;
    assert!(matches!(renewed, RenewAnswer::Renewed { .. }), "{renewed:?}");
    assert_eq!(answered(async || fenced.advance(&held.name, held.token).await).await, Fenced::Accepted);
    assert_eq!(take("other").await.token.epoch(), 0);
    assert!(!waiter.is_finished(), "it has seen a release that was rolled back");
    answered(async || backend.release(&release(&held)).await).await;
    let next = tokio::time::timeout(3 * PATIENCE, waiter).await.expect("the waiter's turn");
    assert!(next.expect("no panic").expect("granted").token() > held.token);
}

#[tokio::test]
async fn forty_waiters_keep_their_order_while_a_member_is_down() {
    let set = MongoSet::start().expect("a replica set");
    let config = config(set.primary().addr(), "order");
    set.others(set.primary()).next().expect("a secondary").stop();
    let backend = answered(async || connect(&config).await).await;
    let (held, served, mut waiters) =
        (grant(&backend, "job").await, Arc::new(Mutex::new(Vec::new())), Vec::new());
    for place in 1..=40 {
        let lock = LeaseClient::new(connect(&config).await.expect("connected"), &WATCHDOG).lock("job");
        let served = Arc::clone(&served);
        let wait = |observer| async move {
            let lease = lock.acquire_observed(observer).await?;
            served.lock().expect("no panic").push(place);
            lease.release().await.expect("released");
            Ok::<_, leasehold_core::Error>(())
        };
        waiters.push(join_queue(&backend, &held.name, place, wait).await);
    }
    backend.release(&release(&held)).await.expect("released");
    for waiter in waiters {
        waiter.await.expect("no panic").expect("served");
    }
    assert_eq!(*served.lock().expect("no panic"), Vec::from_iter(1..=40));
}
