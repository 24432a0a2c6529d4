//! Grants that several clients renew.

use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::{AcquireRequest, Attempt, Convert, LeaseBackend, RenewAnswer, Renewal};

use crate::support::*;

fn joint(text: &str) -> AcquireRequest {
    let mut asked = request(text, TTL);
    asked.is_joint = true;
    asked
}

#[tokio::test]
async fn refusals_create_no_etcd_lease_and_quick_grants_share_one() {
    let fixture = Fixture::new().await;
    grant(&fixture.rival().await, "held", TTL).await;
    assert!(matches!(attempt(&fixture.backend, &joint("held")).await, Attempt::Held(_)));
    assert_eq!(fixture.leases().len(), 1);

    let mut last = None;
    let is_shared = async || {
        let grant = granted(&fixture.backend, &joint("n")).await;
        release(&fixture.backend, &grant).await;
        (last.replace(grant.anchor) == Some(grant.anchor)).then_some(())
    };
    until("two grants have the anchor of one etcd lease", TTL, is_shared).await;
}

#[tokio::test]
async fn a_conversion_wakes_queued_readers_and_leaves_the_shared_etcd_lease() {
    let fixture = Fixture::new().await;
    let (writer, rival) = (grant(&fixture.backend, "n", TTL).await, fixture.rival().await);
    let shared_lease = fixture.leases().remove(0);
    let mut waiters = Vec::new();
    for asked in [joint("n"), joint("n")] {
        let waiter = rival.waiter(&asked).await.expect("a waiter");
        let Attempt::Held(seen) = attempt(&rival, &asked).await else { panic!("granted") };
        waiters.push((waiter, seen));
    }
    let converted = fixture.backend.convert(&writer.claim(), &joint("n")).await.expect("an answer");
    for (mut waiter, seen) in waiters {
        waiter.wait(&seen).await;
        assert_eq!(waiter.lag(), Some(Duration::ZERO), "it was woken by its timer");
    }
    fixture.server.must(["lease", "revoke", &shared_lease]);
    let seen = rival.inspect(&name("n")).await.expect("an answer");
    let holder = seen.holder().map(|holder| (holder.fingerprint.clone(), holder.token));
    assert_eq!(holder, Some((converted.expect("converted").owner.fingerprint(), writer.token)));
}

#[tokio::test]
async fn racing_renewals_all_succeed_and_the_creator_is_not_needed() {
    let fixture = Fixture::new().await;
    let mut asked = request("n", TTL);
    asked.is_joint = true;
    let Ok(Attempt::Granted(grant)) = fixture.backend.acquire(&asked).await else { panic!("not granted") };
    let others = [fixture.rival().await, fixture.rival().await];
    fixture.backend.close().await;

    let mut renewal = Renewal::new(grant.claim(), TTL, now());
    renewal.is_joint = true;
    let renewals = [renewal];
    for answers in join_all(others.iter().cycle().take(20).map(|backend| backend.renew(&renewals))).await {
        assert!(matches!(answers[..], [Ok(RenewAnswer::Renewed { .. })]), "{answers:?}");
    }
    let seen = others[0].inspect(&name("n")).await.expect("an answer");
    assert_eq!(seen.holder().map(|holder| holder.token), Some(grant.token));

    fixture.server.must(["del", &key("n")]);
    let answers = others[0].renew(&renewals).await;
    assert!(matches!(answers[..], [Ok(RenewAnswer::Lost(_))]), "{answers:?}");
    assert!(!fixture.has(&key("n")), "a renewal created the key again");
}
