//! How readers are stored: the record that they hold together outlives each of them, and little more.

use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::{
    AcquireRequest, Attempt, Effect, Grant, HolderInfo, LeaseBackend, Mode, ReleaseRequest, Released,
    RenewAnswer, Renewal,
};
use leasehold_testkit::etcd::EtcdOptions;
use leasehold_testkit::proxy::{Action, When};

use crate::support::*;

pub(crate) const LONG: Duration = Duration::from_secs(600);

pub(crate) fn reader(ttl: Duration) -> AcquireRequest {
    let mut asked = request("n", ttl);
    asked.mode = Mode::Shared;
    asked
}

/// How long the record lasts, which is all that a client without readers knows.
async fn free_in(backend: &dyn LeaseBackend) -> Duration {
    backend.inspect(&name("n")).await.expect("an answer").free_in.expect("the name is taken")
}

pub(crate) async fn assert_covers(backend: &dyn LeaseBackend, grant: &Grant) {
    let (left, end) = (free_in(backend).await, grant.anchor + grant.ttl);
    assert!(now() + left >= end && left <= grant.ttl, "{left:?} for a reader with {:?}", grant.ttl);
}

#[tokio::test]
async fn a_lone_reader_costs_two_requests_and_leaves_nothing() {
    let fixture = Fixture::new().await;
    let backend = &fixture.backend;
    release(backend, &granted(backend, &reader(LONG)).await).await;
    let before = backend.counters().0;
    let released = release(backend, &granted(backend, &reader(LONG)).await).await;
    assert!(matches!(released, Released::Released), "{released:?}");
    assert_eq!((backend.counters().0 - before, fixture.keys()), (2, Vec::new()));
}

#[tokio::test]
async fn a_batch_renews_the_readers_of_many_names_on_one_etcd_lease_per_ttl() {
    let fixture = Fixture::with(EtcdOptions::new(), |config| config.op_timeout = TTL).await;
    let (backend, mut renewals) = (&fixture.backend, Vec::new());
    for (text, ttl) in [("a", TTL), ("b", LONG), ("c", TTL), ("n", LONG)] {
        let mut asked = reader(ttl);
        asked.name = name(text);
        renewals.push(Renewal::new(granted(backend, &asked).await.claim(), ttl, now()));
    }
    let before = fixture.leases();
    let answers = backend.renew(&renewals).await;
    assert_eq!(fixture.leases().iter().filter(|lease| !before.contains(lease)).count(), 2);
    for (renewal, answer) in renewals.iter().zip(answers) {
        let end = anchor(&answer.expect("an answer")) + renewal.store_ttl;
        let left = backend.inspect(&renewal.claim.name).await.expect("an answer").free_in.expect("taken");
        assert!(now() + left >= end && left <= renewal.store_ttl, "{left:?}");
    }
}

#[tokio::test]
async fn the_record_follows_the_longest_reader() {
    let fixture = Fixture::new().await;
    let (a, b) = (&fixture.backend, &fixture.rival().await);
    let short = granted(a, &reader(TTL)).await;
    let long = granted(b, &reader(LONG)).await;
    assert_covers(a, &long).await;
    let later = granted(a, &reader(TTL)).await;
    assert_covers(a, &long).await;
    assert!(matches!(renew(a, &short).await, RenewAnswer::Renewed { .. }));
    assert_covers(a, &long).await;
    release(b, &long).await;
    assert_covers(a, &later).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_move_does_not_cut_a_later_reader_short() {
    let fixture = Fixture::with(EtcdOptions::new(), |config| config.op_timeout = TTL).await;
    let (backend, rival) = (&fixture.backend, fixture.rival().await);
    let short = granted(backend, &reader(TTL)).await;
    // Of a renewal's requests, only the move has the record.
    let moves = fixture.proxy.always(When::request().containing("leasehold.reader-keys"), Action::Hold);
    let joining = async {
        until("the move is held back", TTL, async || (moves.hits() > 0).then_some(())).await;
        let long = granted(&rival, &reader(LONG)).await;
        moves.cancel();
        moves.release();
        long
    };
    let (renewed, long) = tokio::join!(renew(backend, &short), joining);
    assert!(matches!(renewed, RenewAnswer::Renewed { .. }), "{renewed:?}");
    assert_covers(&rival, &long).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crowd_enters_renews_and_leaves_at_once_with_few_operations_per_transaction() {
    let options = EtcdOptions::new().arg("--max-txn-ops=16");
    let fixture = Fixture::with(options, |config| config.op_timeout = TTL).await;
    let backend = &fixture.backend;
    let asked: Vec<_> = (0..40).map(|at| reader(if at == 20 { LONG } else { TTL })).collect();
    let grants = join_all(asked.iter().map(|asked| granted(backend, asked))).await;
    assert!(grants.iter().all(|grant| grant.token == grants[0].token), "{grants:?}");
    assert_covers(backend, &grants[20]).await;

    let renewal = |grant: &Grant| Renewal::new(grant.claim(), grant.ttl, now());
    let batch = backend.renew(&grants.iter().map(renewal).collect::<Vec<_>>()).await;
    let singles = join_all(grants.iter().map(|grant| try_renew(backend, grant))).await;
    for answer in batch.iter().chain(&singles) {
        assert!(matches!(answer, Ok(RenewAnswer::Renewed { .. })), "{answer:?}");
    }
    assert_covers(backend, &grants[20]).await;

    let released = join_all(grants.iter().map(|grant| release(backend, grant))).await;
    assert!(released.iter().all(|it| matches!(it, Released::Released)), "{released:?}");
    // A resent write leaves a tombstone.
    assert!(fixture.keys().iter().all(|key| key.contains("/gone/")), "{:?}", fixture.keys());
}

/// The forced release of a client without readers deletes only the record.
#[tokio::test]
async fn keys_of_an_ended_group_count_for_no_later_holder() {
    let fixture = Fixture::new().await;
    let backend = &fixture.backend;
    let mut stale = vec![granted(backend, &reader(LONG)).await];
    for is_shared in [false, true] {
        stale.push(granted(&fixture.rival().await, &reader(LONG)).await);
        fixture.server.must(["del", &key("n")]);
        let next = granted(backend, &if is_shared { reader(TTL) } else { request("n", TTL) }).await;
        for old in &stale {
            assert!(matches!(renew(backend, old).await, RenewAnswer::Lost(_)) && next.token > old.token);
            let released = release(&fixture.rival().await, old).await;
            assert!(matches!(released, Released::NotHeld { by: Some(_) }), "{released:?}");
        }
        assert_eq!(backend.inspect(&name("n")).await.expect("an answer").holders.len(), 1);
        assert!(matches!(release(backend, &next).await, Released::Released));
    }
}

#[tokio::test]
async fn a_writer_with_the_label_of_a_group_is_a_writer() {
    let fixture = Fixture::new().await;
    let group = granted(&fixture.backend, &reader(TTL)).await;
    let record = fixture.server.must(["get", "--print-value-only", &key("n")]);
    release(&fixture.backend, &group).await;
    let mut copy = request("n", TTL);
    copy.holder_info = HolderInfo::from_json(record.trim().lines().last().expect("its info"));
    assert_eq!(copy.holder_info.label(), "readers");
    granted(&fixture.backend, &copy).await;
    assert!(matches!(attempt(&fixture.backend, &reader(TTL)).await, Attempt::Held(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn resent_writes_of_a_reader_take_effect_once() {
    let fixture = Fixture::new().await;
    let backend = &fixture.backend;
    let withhold =
        || fixture.proxy.once(When::reply_to_request().containing("leasehold-etcd reader 1"), Action::Hold);
    let mut grants = Vec::new();
    for holders in [1, 2] {
        let late = withhold();
        grants.push(granted(backend, &reader(TTL)).await);
        let seen = backend.inspect(&name("n")).await.expect("an answer");
        assert_eq!((late.hits(), seen.holders.len()), (1, holders), "{seen:?}");
    }
    for grant in grants {
        let (late, asked) = (withhold(), ReleaseRequest::new(grant.claim(), now()));
        let error = backend.release(&asked).await.expect_err("the key may have expired instead");
        assert_eq!((late.hits(), error.effect()), (1, Effect::Unknown), "{error}");
    }
    assert!(!fixture.has(&key("n")));
}
