//! What operators read of a connection that broke.

use std::time::{Duration, Instant};

use leasehold_core::LeaseBackend;
use leasehold_testkit::events::Told;

use crate::support::{Fixture, grant};

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_is_made_anew_is_told() {
    leasehold_testkit::own_process!();
    let told = Told::by("leasehold::backend");
    let fixture = Fixture::new().await;
    grant(&fixture.backend, "before", Duration::from_secs(30)).await;
    assert_eq!(told.all(), Vec::<String>::new(), "nothing broke yet");
    assert!(fixture.proxy.cut() > 0);
    let began = Instant::now();
    // A call may meet the end of the old connection first.
    while told.all().is_empty() {
        assert!(began.elapsed() < Duration::from_secs(10), "nobody was told");
        let _ = fixture.backend.inspect(&"before".parse().expect("legal")).await;
    }
    let told = told.all();
    assert!(told[0].contains("reconnected") && told[0].contains("redis"), "{told:?}");
}
