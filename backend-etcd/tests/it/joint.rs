//! Grants that are on no client's shared etcd lease.

use std::time::Duration;

use leasehold_core::{AcquireRequest, Attempt, Convert, LeaseBackend, Mode};

use crate::support::*;

fn joint(text: &str) -> AcquireRequest {
    let mut asked = request(text, TTL);
    asked.is_joint = true;
    asked
}

fn reader(text: &str) -> AcquireRequest {
    let mut asked = request(text, TTL);
    asked.mode = Mode::Shared;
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
    for asked in [reader("n"), reader("n")] {
        let waiter = rival.waiter(&asked).await.expect("a waiter");
        let Attempt::Held(seen) = attempt(&rival, &asked).await else { panic!("granted") };
        waiters.push((waiter, seen));
    }
    let converted = fixture.backend.convert(&writer.claim(), &reader("n")).await.expect("an answer");
    for (mut waiter, seen) in waiters {
        waiter.wait(&seen).await;
        assert_eq!(waiter.lag(), Some(Duration::ZERO), "it was woken by its timer");
    }
    fixture.server.must(["lease", "revoke", &shared_lease]);
    let seen = rival.inspect(&name("n")).await.expect("an answer");
    let holder = seen.holder().map(|holder| (holder.fingerprint.clone(), holder.token));
    assert_eq!(holder, Some((converted.expect("converted").owner.fingerprint(), writer.token)));
}
