//! The bodies of the endurance cases.

pub(crate) mod capacity;
pub(crate) mod crowd;
pub(crate) mod detached;
pub(crate) mod distance;
pub(crate) mod growth;
pub(crate) mod matrix;
pub(crate) mod outage;
pub(crate) mod overload;
pub(crate) mod restart;
pub(crate) mod traffic;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leasehold_core::{Lease, LeaseClient, LeaseName, Settings};

use crate::Failed;
use crate::case::check;

/// Longer than the default TTL: a lease that is still valid has been renewed.
const HOLD: Duration = Settings::TTL.saturating_add(Duration::from_secs(5));
/// For what must finish, however slowly.
const FINISH_WITHIN: Duration = Duration::from_secs(240);

/// Waits for `name` and releases it. `is_taken` is set while anybody holds it.
async fn take_a_turn(client: &LeaseClient, name: &LeaseName, is_taken: &AtomicBool) -> Result<(), Failed> {
    let lease = client.lock(name).acquire().await?;
    check!(!is_taken.swap(true, Ordering::Relaxed), "expected one holder at a time, got a second: {lease:?}");
    tokio::task::yield_now().await;
    give_way(lease, is_taken).await
}

async fn give_way(lease: Lease, is_taken: &AtomicBool) -> Result<(), Failed> {
    is_taken.store(false, Ordering::Relaxed);
    Ok(lease.complete().await?)
}
