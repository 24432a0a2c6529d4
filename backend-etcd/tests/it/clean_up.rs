//! The removal of expired keys, by the servers' clock.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::Sweep;
use leasehold_core::{Error, LeaseClient, ManualClock, Watchdog};

use crate::support::*;

#[tokio::test]
async fn expired_keys_go_and_a_host_whose_clock_is_ahead_erases_no_others() -> Result<(), Error> {
    const DAY: Duration = Duration::from_secs(86_400);
    let fixture = Fixture::new().await;
    let client = LeaseClient::new(fixture.backend.clone(), &fixture.watchdog).with_hurried_clean_up();
    for (job, age) in [("kept", DAY), ("expired", Duration::from_millis(1))] {
        client.lock(job).once_for("k").forget_after(age).run(async |_| Ok::<_, Error>(())).await?;
    }
    let records = async || fixture.backend.reserved_names("").await.expect("listed").found.len();
    until("the expired key goes", Duration::from_secs(30), async || (records().await == 2).then_some(()))
        .await;

    let clock = ManualClock::new();
    clock.set_unix_micros(fixture.watchdog.context().clock().unix_micros() + 365 * DAY.as_micros() as u64);
    let ahead = LeaseClient::new(fixture.backend.clone(), &Watchdog::with_clock(Arc::new(clock))?);
    assert!(!ahead.lock("kept").once_for("k").is_done().await?, "by its clock, the key has expired");
    assert_eq!(ahead.collect_garbage().await?, 0);
    assert!(client.lock("kept").once_for("k").is_done().await?);
    Ok(())
}
