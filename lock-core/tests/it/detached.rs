//! Detached leases in an outage.

use std::time::Duration;

use leasehold_core::testing::{Call, TestStore, Trouble};

#[tokio::test(start_paused = true)]
async fn an_exit_waits_until_a_grant_whose_token_was_lost_is_removed() {
    let store = TestStore::on_tokio_clock();
    store.on(Call::Acquire, 1, Trouble::ReplyLost);
    (1..=10).for_each(|nth| _ = store.on(Call::Release, nth, Trouble::RequestLost));
    let client = store.client();
    let lock = client.lock("deploy");
    let acquiring = lock.acquire_detached(Duration::from_secs(3_600));
    tokio::time::timeout(Duration::from_millis(1), acquiring).await.expect_err("it pauses before its retry");
    let is_held =
        async || !client.inspect(&"deploy".parse().expect("a name")).await.expect("read").holders.is_empty();
    assert!(is_held().await);
    client.flush(Duration::MAX).await;
    assert!(!is_held().await);
}
