//! A link that was fast when the client connected.

use std::time::Duration;

use leasehold_core::{LeaseClient, Settings};
use leasehold_testkit::proxy::Direction;

use crate::support::*;

/// A new keep-alive stream takes two round trips, which together exceed the default `op_timeout`.
#[tokio::test(flavor = "multi_thread")]
async fn a_holder_is_renewed_after_its_link_slows_to_over_half_of_the_timeout() {
    let fixture = Fixture::new().await;
    let client = LeaseClient::new(fixture.backend.clone(), &fixture.watchdog);
    let settings = Settings::new().renew_every(Duration::from_secs(1));
    let lease = client.lock("n").settings(settings).acquire().await.expect("a free name");
    // A new connection would measure the link again, but its TCP handshake leaves it no time. The proxy cannot delay that.
    fixture.proxy.reset_new();
    fixture.proxy.latency(Direction::ToClient, Duration::from_millis(1_200), Duration::ZERO);
    all_renewed(&[lease], Settings::TTL).await;
}
