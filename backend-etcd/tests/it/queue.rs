//! When queue entries are removed.

use leasehold_core::LeaseBackend;

use crate::support::*;

/// The waiter is not dropped, so nothing removes its entry in the background.
#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_that_has_left_no_longer_blocks_a_try() {
    let fixture = Fixture::new().await;
    let (backend, rival) = (&fixture.backend, fixture.rival().await);
    let held = grant(backend, "n", TTL).await;
    let mut waiter = rival.waiter(&request("n", TTL)).await.expect("queued");
    assert_eq!(backend.inspect(&held.name).await.expect("inspect").waiting, Some(1));
    waiter.leave().await;
    release(backend, &held).await;
    grant(backend, "n", TTL).await;
}
