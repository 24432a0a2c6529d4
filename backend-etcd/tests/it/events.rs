//! What operators read of a connection that broke.

use std::time::Duration;

use leasehold_testkit::events::Told;

use crate::support::*;

/// With one endpoint the client connects anew by itself. That is told all the same, though nobody calls anything.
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
    assert!(told.contains("reconnected") && told.contains("etcd"), "{told}");
    anchor(&renew(&fixture.backend, &held).await);
}
