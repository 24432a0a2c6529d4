//! The longest outage of the store through which `run` keeps its command running.

use std::time::Duration;

use leasehold::{Plan, Settings};

/// `run` stops its command a sixth and a tenth of the TTL before the lease ends, and at most this long before.
const STOP_MAX: [(u32, Duration); 2] = [(6, Duration::from_secs(5)), (10, Duration::from_millis(500))];
/// The watchdog's longest pause between two renewals that fail, as a fraction of the interval.
const PAUSE_DIVISOR: u32 = 4;

/// For a lease of `ttl` that is renewed by `plan`.
pub(super) fn outage_survived(ttl: Duration, plan: &Plan) -> Duration {
    // In the worst case, the outage begins just before a renewal, and ends just after a request that hangs.
    let lost = plan.interval + plan.attempt_timeout + plan.interval / PAUSE_DIVISOR + plan.round_trip;
    let worst_case = plan.validity.saturating_sub(stop_takes(ttl) + lost);
    // The manual's rule. A request that hangs is followed by no long pause, so that estimate is too low here.
    let is_usual = ttl >= Settings::TTL && plan.round_trip <= ttl / 30;
    if is_usual { ttl / 3 } else { worst_case.min(ttl / 3) }
}

fn stop_takes(ttl: Duration) -> Duration {
    STOP_MAX.iter().map(|(divisor, most)| (ttl / *divisor).min(*most)).sum()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::sync::OnceLock;

    use leasehold_core::testing::TestStore;
    use leasehold_core::{
        AcquireRequest, Attempt, BackendError, Effect, ErrorKind, Facets, Inspection, LeaseBackend,
        LeaseClient, LeaseName, Profile, ReleaseRequest, Released, RenewAnswer, Renewal, Waiter, async_trait,
    };
    use rustix::process::Signal;
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::job::StopPlan;
    use crate::job::args::OnLost;

    /// How long a renewal takes to fail: it is refused, the store's own timeout ends it, or only the watchdog's does.
    const FAILS_AFTER: [Duration; 3] = [Duration::ZERO, Duration::from_secs(2), Duration::from_secs(3600)];

    /// Renewals that are sent during the outage fail.
    #[derive(Debug)]
    struct Away {
        store: LeaseClient,
        outage: OnceLock<std::ops::Range<Instant>>,
        fails_after: Duration,
    }

    #[async_trait]
    impl LeaseBackend for Away {
        fn profile(&self) -> &Profile {
            self.store.profile()
        }

        async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
            self.store.backend().acquire(request).await
        }

        async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
            if !self.outage.get().is_some_and(|outage| outage.contains(&Instant::now())) {
                return self.store.backend().renew(renewals).await;
            }
            sleep(self.fails_after).await;
            vec![
                Err(BackendError::new(ErrorKind::Timeout, Effect::Unknown, "away", "renew", ""));
                renewals.len()
            ]
        }

        async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
            self.store.backend().release(request).await
        }

        async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
            self.store.backend().inspect(name).await
        }

        async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
            self.store.backend().waiter(request).await
        }

        fn facets(&self) -> Facets<'_> {
            Facets::default()
        }

        async fn close(&self) {}
    }

    /// Whether the real watchdog renews before `run` would stop its command, in an outage that begins `after` the grant.
    async fn survives(
        ttl: Duration,
        after: Duration,
        fails_after: Duration,
        length: fn(Duration, &Plan) -> Duration,
    ) -> bool {
        let store = TestStore::on_tokio_clock();
        let away = std::sync::Arc::new(Away { store: store.client(), outage: OnceLock::new(), fails_after });
        let client = LeaseClient::with_backend(std::sync::Arc::clone(&away) as _, store.watchdog());
        let lease = client.lock("job").ttl(ttl).acquire().await.expect("free");
        let stop = StopPlan::new(ttl, None, None, Signal::TERM, OnLost::Terminate).expect("it fits");
        let (context, begins) = (store.watchdog().context(), Instant::now() + after);
        let outage = away.outage.get_or_init(|| begins..begins + length(ttl, &lease.plan()));
        while Instant::now() < outage.end + ttl {
            let Some(until) = lease.valid_until() else { return false };
            context.sleep_until(stop.stop_begins(until)).await;
            if lease.valid_until() == Some(until) {
                return false;
            }
        }
        true
    }

    /// How many of the outages that begin all over a renewal interval stop the command.
    async fn stops(ttl: Duration, length: fn(Duration, &Plan) -> Duration) -> usize {
        let mut stops = 0;
        for fails_after in FAILS_AFTER {
            for percent in (0..90).step_by(10).chain(90..=100) {
                stops += usize::from(!survives(ttl, ttl / 300 * percent, fails_after, length).await);
            }
        }
        stops
    }

    #[tokio::test(start_paused = true)]
    async fn a_ttl_of_30_s_or_more_survives_an_outage_of_a_third_of_it() {
        for ttl in [30, 33, 40, 45, 60, 75, 90, 120, 600].map(Duration::from_secs) {
            assert_eq!(stops(ttl, |ttl, _| ttl / 3).await, 0, "{ttl:?}");
        }
        assert!(stops(Settings::TTL, |ttl, _| ttl / 2).await > 0, "the rule could promise half");
    }

    #[tokio::test(start_paused = true)]
    async fn every_ttl_survives_the_outage_that_is_printed() {
        for ttl in [1, 2, 5, 10, 13, 20, 29, 30, 120].map(Duration::from_secs) {
            assert_eq!(stops(ttl, outage_survived).await, 0, "{ttl:?}");
        }
    }
}
