//! Goal: the store for users' tests does what its script says, no more, and at the call that was named.

use std::time::Duration;

use leasehold_core::testing::{Call, TestStore, Trouble};
use leasehold_core::{Effect, Lease, LeaseState, LostCause, Released, Settings, TryAcquire};

use crate::support::{granted, name};

const S: Duration = Duration::from_secs(1);

async fn lease(store: &TestStore) -> Lease {
    granted(store.client().try_acquire(&name("n"), &Settings::new()).await.expect("answer"))
}

#[tokio::test]
async fn an_hour_passes_and_every_trouble_comes_at_its_call() {
    let store = TestStore::new().expect("threads");
    let held = lease(&store).await;
    store.pass(S * 3_600).await;
    held.check().expect("renewed for an hour");

    // One lost reply, or request, loses nothing.
    store.on(Call::Renew, 1, Trouble::ReplyLost).on(Call::Renew, 3, Trouble::RequestLost);
    let states = held.states();
    store.pass(S * 300).await;
    assert!(states.has_changed().expect("held"), "the troubles were not felt");
    assert_eq!(held.state(), LeaseState::Held);

    store.on(Call::Renew, 2, Trouble::LeaseLost);
    store.pass(S * 8).await;
    held.check().expect("the first one is renewed");
    store.pass(S * 12).await;
    assert!(matches!(held.state(), LeaseState::Lost(LostCause::ExpiredInStore)), "{:?}", held.state());
}

#[tokio::test]
async fn a_pause_a_lost_release_and_a_rival() {
    let store = TestStore::new().expect("threads");
    let held = lease(&store).await;
    store.pause(S * 40).await;
    let over = held.check().expect_err("paused for longer than the ttl");
    assert_eq!(over.state, LeaseState::Lost(LostCause::Paused { paused: S * 40 }));
    let rival = store.rival().expect("threads");
    let taken = granted(rival.try_acquire(&name("n"), &Settings::new()).await.expect("answer"));
    assert!(taken.token() > held.token());
    assert!(matches!(held.release_grant().await, Ok(Released::NotHeld { .. })));
    taken.release().await.expect("a rival has no trouble");

    let held = lease(&store).await;
    store.pass(S * 300).await;
    held.check().expect("after a loss the next one is renewed as the first one was");
    store.on(Call::Release, 1, Trouble::ReplyLost);
    let unknown = held.release_grant().await.expect_err("the reply was lost");
    assert_eq!(unknown.effect(), Effect::Unknown);
    store.on(Call::Acquire, 1, Trouble::RequestLost);
    let once = Settings::new().outage_limit(Duration::ZERO);
    assert!(store.client().try_acquire(&name("n"), &once).await.is_err());
    store.pass(S * 60).await;
    assert!(matches!(
        store.client().try_acquire(&name("n"), &Settings::new()).await,
        Ok(TryAcquire::Granted(_))
    ));
}
