//! What operators read of a connection that broke.

use std::time::Duration;

use leasehold_testkit::events::Told;

use crate::support::*;

/// The client of ZooKeeper connects anew by itself, with the same session. That is told, though nobody calls anything.
#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_is_made_anew_is_told() {
    leasehold_testkit::own_process!();
    let told = Told::by("leasehold::backend");
    let fixture = Fixture::new().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    assert_eq!(told.all(), Vec::<String>::new(), "nothing broke yet");
    assert!(fixture.proxy.cut() > 0);
    // Some milliseconds; a busy machine is slower.
    let (told, _) = until("it is told", Duration::from_secs(15), async || told.all().pop()).await;
    assert!(told.contains("reconnected") && told.contains("zk"), "{told}");
    // The session is the same, and so is what it keeps.
    let (answer, _) =
        until("a renewal", Duration::from_secs(15), async || try_renew(&fixture.backend, &held).await.ok())
            .await;
    anchor(&answer);
}
