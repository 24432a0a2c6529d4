//! Grants that several clients renew.

use futures_util::future::join_all;
use leasehold_core::{Attempt, LeaseBackend, RenewAnswer, Renewal};

use crate::support::*;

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
