//! Round trips to the store, and what a ttl leaves time for.
//!
//! A lease is renewed at a third of its ttl. `run` stops its command up to a sixth of the ttl and a margin of a tenth
//! before the end. What lies between is the time in which a renewal that failed can be repeated.

use std::fmt;
use std::time::Duration;

use leasehold::backend::Finding;
use leasehold::{BackendError, LeaseClient, LeaseName, Plan, RenewError, Settings, TryAcquire, Watchdog};
use serde_json::{Value, json};

use super::survival::outage_survived;
use crate::output::duration::show;
use crate::output::known;
use crate::output::show::millis;

/// Names of the doctor's own begin so.
pub(super) const PREFIX: &str = "leasehold-doctor/";
/// How often each call is made.
const ROUNDS: usize = 5;
/// The names are reused, so that runs leave no more records. There are spare ones for simultaneous runs.
const NAMES_MAX: usize = 64;
/// Of a ttl, the time for repeated renewals, in percent.
const ROOM: u32 = 40;
/// A renewal can be tried so often in that time, or the store is slow.
const TRIES: u32 = 8;

/// The longest of each call.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Trips {
    acquire: Duration,
    renew: Duration,
    release: Duration,
    /// How a lease would be renewed after these calls, and for which ttl.
    plan: Option<(Duration, Plan)>,
}

impl Trips {
    /// Acquires, renews and releases a name of its own.
    ///
    /// # Errors
    /// The first call that failed.
    pub(super) async fn measure(
        client: &LeaseClient,
        watchdog: &Watchdog,
        ttl: Duration,
    ) -> Result<Self, BackendError> {
        let context = watchdog.context();
        let settings = Settings::new().ttl(ttl);
        let mut trips = Trips::default();
        let mut rounds = 0;
        // Another one each time: whoever takes a name back yields to others first.
        for name in (0..NAMES_MAX).filter_map(|index| LeaseName::new(format!("{PREFIX}{index}")).ok()) {
            if rounds == ROUNDS {
                break;
            }
            rounds += 1;
            let began = context.now();
            let lease = match client.try_acquire(&name, &settings).await {
                Ok(TryAcquire::Granted(lease)) => lease,
                // Another doctor has it.
                Ok(TryAcquire::Held(seen)) if seen.holder.is_some() => {
                    rounds -= 1;
                    continue;
                }
                Ok(TryAcquire::Held(_)) => continue,
                Err(e) => match e.backend() {
                    Some(e) => return Err(e.clone()),
                    None => {
                        trips.acquire = trips.acquire.max(context.now().since(began));
                        continue;
                    }
                },
            };
            let granted = context.now();
            if let Err(RenewError::Backend(e)) = lease.renew().await {
                return Err(e);
            }
            let renewed = context.now();
            trips.plan = Some((ttl, lease.plan()));
            lease.release_grant().await?;
            let released = context.now();
            trips.acquire = trips.acquire.max(granted.since(began));
            trips.renew = trips.renew.max(renewed.since(granted));
            trips.release = trips.release.max(released.since(renewed));
        }
        Ok(trips)
    }

    /// The longest of all.
    pub(super) fn slowest(&self) -> Duration {
        self.acquire.max(self.renew).max(self.release)
    }

    /// The plan of renewals in words.
    pub(super) fn plan_in_words(&self) -> Option<String> {
        let (ttl, plan) = self.plan?;
        Some(format!(
            "a lease of {} is renewed every {}; a request times out after {}, and is retried for {}; after \
             the last renewal the holder stops within {}",
            show(ttl),
            show(plan.interval),
            show(plan.attempt_timeout),
            show(plan.retry_budget),
            show(plan.validity)
        ))
    }

    /// What the ttl survives, in words.
    pub(super) fn outage_in_words(&self) -> Option<String> {
        let (ttl, plan) = self.plan?;
        Some(format!(
            "a job with a ttl of {} survives {} without the store; use three times your longest failover",
            show(ttl),
            show(outage_survived(ttl, &plan))
        ))
    }

    /// The plan for machines.
    pub(super) fn plan_json(&self) -> Option<Value> {
        let (ttl, plan) = self.plan?;
        Some(json!({
            "ttl_ms": millis(ttl),
            "interval_ms": millis(plan.interval),
            "attempt_timeout_ms": millis(plan.attempt_timeout),
            "retry_budget_ms": millis(plan.retry_budget),
            "validity_ms": millis(plan.validity),
            "round_trip_ms": millis(plan.round_trip),
            "lag_ms": millis(plan.lag),
            "outage_survived_ms": millis(outage_survived(ttl, &plan)),
        }))
    }

    /// What they mean for leases of this ttl.
    pub(super) fn judge(&self, ttl: Duration) -> Option<Finding> {
        let (room, slowest) = (ttl * ROOM / 100, self.slowest());
        let detail = || {
            format!(
                "the slowest request took {}; a ttl of {} leaves {} to retry a renewal",
                show(slowest),
                show(ttl),
                show(room)
            )
        };
        if slowest >= room {
            Some(known::TOO_SLOW.found(detail()))
        } else if slowest * TRIES >= room {
            Some(known::SLOW.found(detail()))
        } else {
            None
        }
    }
}

impl fmt::Display for Trips {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = |time: Duration| time.as_secs_f64() * 1e3;
        let Trips { acquire, renew, release, .. } = self;
        write!(
            f,
            "acquire {:.1} ms, renew {:.1} ms, release {:.1} ms (the longest of {ROUNDS} each)",
            ms(*acquire),
            ms(*renew),
            ms(*release)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slowness_is_judged_by_the_ttl() {
        let id = |slowest_ms: u64, ttl_s: u64| {
            let trips = Trips { renew: Duration::from_millis(slowest_ms), ..Trips::default() };
            trips.judge(Duration::from_secs(ttl_s)).map(|finding| finding.diagnosis.id)
        };
        assert_eq!(id(20, 30), None);
        assert_eq!(id(1_400, 30), None);
        assert_eq!(id(1_600, 30), Some("LH022"));
        assert_eq!(id(12_000, 30), Some("LH021"));
        assert_eq!(id(20, 1), None);
        assert_eq!(id(500, 1), Some("LH021"));
    }
}
