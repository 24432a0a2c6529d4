//! How a lease is held.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use crate::{HolderInfo, LeaseOver};

/// The settings of a lease. The same settings apply to every store.
///
/// ```
/// use std::time::Duration;
/// use leasehold_core::Settings;
/// let settings = Settings::new().ttl(Duration::from_secs(10)).max_hold(Duration::from_secs(3600));
/// ```
///
/// | setting | default | too small | too large |
/// |---|---|---|---|
/// | `ttl` | 30 s | a brief store or network outage loses the lease | a crashed holder blocks others for that long |
/// | `renew_every` | ttl/3 | more store operations | fewer attempts before the lease is lost |
/// | `attempt_timeout` | ttl/6, at most 10 s | slow responses are discarded | one hung call uses up the time for retries |
/// | `retry_budget` | all remaining time | retries stop early | no drawback |
/// | `max_hold` | none | work is interrupted | a hung job holds the lease indefinitely |
/// | `progress_every` | none | a slow step is mistaken for a hang | a hang is detected late |
/// | `lock_delay` | none | the next holder overlaps with the previous one's requests in flight | the next holder waits that long after a crash |
/// | `stop_margin` | none | writes are still in flight when the lease ends | less time for the work |
/// | `outage_limit` | none | a store restart ends the wait | a waiter without a timeout does not learn that the store is gone |
#[derive(Clone, Debug)]
pub struct Settings {
    pub(crate) ttl: Duration,
    pub(crate) auto_renew: bool,
    pub(crate) renew_every: Option<Duration>,
    pub(crate) attempt_timeout: Option<Duration>,
    pub(crate) retry_budget: Option<Duration>,
    pub(crate) max_hold: Option<Duration>,
    pub(crate) deadline: Option<SystemTime>,
    pub(crate) min_hold: Duration,
    pub(crate) lock_delay: Duration,
    pub(crate) progress_every: Option<Duration>,
    pub(crate) stop_margin: Duration,
    pub(crate) on_overrun: Option<Overrun>,
    pub(crate) outage_limit: Option<Duration>,
    pub(crate) outlasts_denials: bool,
    pub(crate) reports_recovery: bool,
    /// See [`Settings::needing`]. Each lease keeps its settings, and a `Duration` would add 16 bytes to them.
    pub(crate) needs_ms: u32,
    pub(crate) holder: HolderInfo,
    /// Whether the grant must not depend on this client's session.
    pub(crate) is_joint: bool,
}

/// Invalid or conflicting settings. Nothing was sent to the store.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SettingsError {
    /// The renewal interval is so long that one failure loses the lease.
    #[error("renewals every {every:?} leave no time for a retry within a ttl of {ttl:?}: renew at least every \
         {:?}", *.ttl / 2)]
    RenewTooRare {
        /// The requested interval.
        every: Duration,
        /// The lease's TTL.
        ttl: Duration,
    },
    /// A duration that must be positive is zero.
    #[error("{what} must be longer than zero")]
    Zero {
        /// The name of the setting.
        what: &'static str,
    },
    /// The attempt timeout is not shorter than the TTL.
    #[error(
        "an attempt timeout of {timeout:?} does not fit into a ttl of {ttl:?}: a hung call would outlive the lease"
    )]
    AttemptTooLong {
        /// The requested timeout.
        timeout: Duration,
        /// The lease's TTL.
        ttl: Duration,
    },
    /// The interval and the attempt timeout together leave less than a tenth of the TTL, so one hung call
    /// loses the lease.
    #[error("renewals every {every:?} that may take {timeout:?} leave no time for a retry within a ttl of \
         {ttl:?}: their sum must not exceed {:?}", *.ttl / 10 * 9)]
    NoSecondTry {
        /// The requested interval.
        every: Duration,
        /// The requested timeout.
        timeout: Duration,
        /// The lease's TTL.
        ttl: Duration,
    },
    /// The stop margin is so long that work would be stopped even when renewals are on time.
    #[error(
        "a stop_margin of {margin:?} would stop work whose lease is renewed in time: it has to be shorter than half of the ttl of {ttl:?}"
    )]
    MarginTooLong {
        /// The requested margin.
        margin: Duration,
        /// The lease's TTL.
        ttl: Duration,
    },
    /// The minimum hold exceeds the maximum hold.
    #[error("min_hold {min_hold:?} is longer than max_hold {max_hold:?}")]
    HoldsContradict {
        /// The minimum hold.
        min_hold: Duration,
        /// The maximum hold.
        max_hold: Duration,
    },
    /// A duration is longer than a store can keep a name.
    #[error("{what} of {given:?} is beyond the limit of {limit:?}")]
    TooLong {
        /// The name of the setting.
        what: &'static str,
        /// The requested value.
        given: Duration,
        /// The largest value.
        limit: Duration,
    },
    /// The business deadline has already passed.
    #[error("the deadline is in the past: nothing was acquired")]
    DeadlinePassed,
}

crate::debug_as_display!(SettingsError);

impl Default for Settings {
    fn default() -> Self {
        Self::new()
    }
}

impl Settings {
    /// Those of a gate or a guard, to which the user's limits and delays do not apply. A killed waiter keeps its gate until
    /// that expires, so the TTL is as short as a queue entry's.
    pub(crate) fn of_internal_lease(&self, store: &crate::Profile) -> Settings {
        Settings {
            ttl: self.ttl.min(crate::backend::QueueEntry::TTL_MAX.max(store.ttl_min)),
            outage_limit: self.outage_limit,
            outlasts_denials: self.outlasts_denials,
            holder: self.holder.clone(),
            ..Settings::new()
        }
    }

    /// Default TTL.
    pub const TTL: Duration = crate::deadline::DEFAULT_TTL;
    /// The largest `min_hold`, `max_hold` and `lock_delay`: ten years.
    pub const HOLD_MAX: Duration = Duration::from_secs(3650 * 24 * 3600);

    /// The defaults: a TTL of 30 s, renewed every third of the TTL, with no minimum or maximum hold.
    pub fn new() -> Self {
        Settings {
            ttl: Self::TTL,
            auto_renew: true,
            renew_every: None,
            attempt_timeout: None,
            retry_budget: None,
            max_hold: None,
            deadline: None,
            min_hold: Duration::ZERO,
            lock_delay: Duration::ZERO,
            progress_every: None,
            stop_margin: Duration::ZERO,
            on_overrun: None,
            outage_limit: None,
            outlasts_denials: false,
            reports_recovery: false,
            needs_ms: 0,
            holder: HolderInfo::default(),
            is_joint: false,
        }
    }

    /// How long the store keeps the name without a renewal.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Disables automatic renewal. The lease ends after one TTL unless you call [`crate::Lease::renew`].
    #[must_use]
    pub fn fixed(mut self) -> Self {
        self.auto_renew = false;
        self
    }

    /// The renewal interval, at most half the TTL. Jitter only shortens it.
    #[must_use]
    pub fn renew_every(mut self, every: Duration) -> Self {
        self.renew_every = Some(every);
        self
    }

    /// The timeout of one renewal call, after which it is retried. This plus `renew_every` must not exceed
    /// nine tenths of the TTL, so that a hung call leaves time for a retry. The backend may restart it after each
    /// answered request of the call.
    #[must_use]
    pub fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.attempt_timeout = Some(timeout);
        self
    }

    /// How long the watchdog keeps retrying after a renewal first fails. It always retries at least once.
    /// When the budget is spent, the lease expires.
    #[must_use]
    pub fn retry_budget(mut self, budget: Duration) -> Self {
        self.retry_budget = Some(budget);
        self
    }

    /// The maximum hold. After this time the lease ends, even if the work has not finished.
    #[must_use]
    pub fn max_hold(mut self, max_hold: Duration) -> Self {
        self.max_hold = Some(max_hold);
        self
    }

    /// A time at which the lease ends. It is compared with this machine's wall clock when the lease is
    /// granted.
    #[must_use]
    pub fn deadline(mut self, deadline: SystemTime) -> Self {
        self.deadline = Some(deadline);
        self
    }

    /// Renews only while the work makes progress. If
    /// [`Lease::report_progress`](crate::Lease::report_progress) is not called for this long, the lease ends
    /// with [`EndReason::NoProgress`](crate::EndReason::NoProgress), and the name becomes free when the grant
    /// expires in the store. Use it for work that can hang in a healthy process.
    #[must_use]
    pub fn progress_every(mut self, every: Duration) -> Self {
        self.progress_every = Some(every);
        self
    }

    /// The minimum time for which the name stays taken after the grant, even if it is released earlier. This
    /// keeps hosts with slightly different schedules from doing the same work twice.
    #[must_use]
    pub fn min_hold(mut self, min_hold: Duration) -> Self {
        self.min_hold = min_hold;
        self
    }

    /// How long before the end of the lease [`Lease::run`](crate::Lease::run) stops its work, so that
    /// requests in flight can finish in time. It must be less than half the TTL, because a healthy lease is
    /// renewed by then.
    #[must_use]
    pub fn stop_margin(mut self, margin: Duration) -> Self {
        self.stop_margin = margin;
        self
    }

    /// Sets a callback for when `max_hold`, `deadline` or a lack of progress ends the lease, for example to
    /// send an alert or start a compensating action. It is called once, on a thread where it may block.
    /// Regardless of the callback, the name becomes free when the grant expires in the store.
    #[must_use]
    pub fn on_overrun(mut self, call: impl Fn(&LeaseOver) + Send + Sync + 'static) -> Self {
        self.on_overrun = Some(Overrun(Arc::new(call)));
        self
    }

    /// How long the name stays unavailable after an unclean end, so that the former holder's requests in
    /// flight can finish. An end is unclean if the lease was lost or reached a limit, its process died, a
    /// panic dropped its guard, or the work of a `run` was stopped, dropped or panicked. The name is freed at
    /// once only if the lease is released or dropped while it is valid, and its work was not interrupted.
    ///
    /// The store keeps the name for the TTL plus `lock_delay`; the holder's own deadline is unchanged. A
    /// store whose grants end with a session rejects this setting.
    #[must_use]
    pub fn lock_delay(mut self, delay: Duration) -> Self {
        self.lock_delay = delay;
        self
    }

    /// How long a waiting acquire retries an unresponsive store, counted from the start of the first request that
    /// fails. The acquire then fails with the store's error. By default it waits through every outage. The limit also
    /// shortens the minute for which a waiter retries denied requests.
    ///
    /// If that request ends more than 0.5 s after its own timeout, this process was paused, and the outage is
    /// counted from the request's end. Later pauses count as part of the outage.
    #[must_use]
    pub fn outage_limit(mut self, limit: Duration) -> Self {
        self.outage_limit = Some(limit);
        self
    }

    /// Makes a waiter ask again if less than this is left of a new grant. For a holder that needs time to stop its work.
    #[must_use]
    pub fn needing(mut self, time: Duration) -> Self {
        self.needs_ms = u32::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u32::MAX);
        self
    }

    pub(crate) fn needs(&self) -> Duration {
        Duration::from_millis(self.needs_ms.into())
    }

    /// Exempts denials from the outage limit. For a caller that sets a limit only to report an outage.
    #[must_use]
    pub fn outlasting_denials(mut self) -> Self {
        self.outlasts_denials = true;
        self
    }

    /// Makes a wait fail at once in a [recovery delay](crate::BackendError::recovers_in), for a caller that explains the delay and
    /// then waits itself.
    #[must_use]
    pub fn reporting_recovery(mut self) -> Self {
        self.reports_recovery = true;
        self
    }

    /// The holder's label and metadata, which other clients can read.
    #[must_use]
    pub fn holder(mut self, holder: HolderInfo) -> Self {
        self.holder = holder;
        self
    }

    /// How long the store is to keep the name without a renewal.
    pub(crate) fn store_ttl(&self) -> Duration {
        self.ttl.saturating_add(self.lock_delay)
    }

    pub(crate) fn plan(&self) -> RenewalPlan {
        RenewalPlan {
            lock_delay: self.lock_delay,
            progress_every: self.progress_every,
            auto_renew: self.auto_renew,
            renew_every: self.renew_every,
            attempt_timeout: self.attempt_timeout,
            retry_budget: self.retry_budget,
        }
    }

    /// Refuses a ttl in which the margin begins before the lease is renewed.
    pub(crate) fn refuse_margin(margin: Duration, ttl: Duration) -> Result<(), SettingsError> {
        if margin < ttl / 2 { Ok(()) } else { Err(SettingsError::MarginTooLong { margin, ttl }) }
    }

    /// Refuses what contradicts itself; the profile refuses what its store cannot do.
    pub(crate) fn validate(&self) -> Result<(), SettingsError> {
        if crate::mutant!(ContradictionsTaken) {
            return Ok(());
        }
        let zero = |what, d: Option<Duration>| match d {
            Some(Duration::ZERO) => Err(SettingsError::Zero { what }),
            _ => Ok(()),
        };
        zero("ttl", Some(self.ttl))?;
        zero("renew_every", self.renew_every)?;
        zero("attempt_timeout", self.attempt_timeout)?;
        zero("retry_budget", self.retry_budget)?;
        zero("max_hold", self.max_hold)?;
        zero("progress_every", self.progress_every)?;
        if let Some(every) = self.renew_every.filter(|every| *every > self.ttl / 2) {
            return Err(SettingsError::RenewTooRare { every, ttl: self.ttl });
        }
        if let Some(timeout) = self.attempt_timeout.filter(|timeout| *timeout >= self.ttl) {
            return Err(SettingsError::AttemptTooLong { timeout, ttl: self.ttl });
        }
        // The last tenth is for the second try: the holder's deadline lies before the end of the ttl.
        if let (Some(every), Some(timeout)) = (self.renew_every, self.attempt_timeout)
            && every.saturating_add(timeout) > self.ttl - self.ttl / 10
        {
            return Err(SettingsError::NoSecondTry { every, timeout, ttl: self.ttl });
        }
        Self::refuse_margin(self.stop_margin, self.ttl)?;
        let held = [("min_hold", Some(self.min_hold)), ("max_hold", self.max_hold)];
        for (what, given) in held.into_iter().chain([("lock_delay", Some(self.lock_delay))]) {
            if let Some(given) = given.filter(|given| *given > Self::HOLD_MAX) {
                return Err(SettingsError::TooLong { what, given, limit: Self::HOLD_MAX });
            }
        }
        match self.max_hold {
            Some(max_hold) if self.min_hold > max_hold => {
                Err(SettingsError::HoldsContradict { min_hold: self.min_hold, max_hold })
            }
            _ => Ok(()),
        }
    }
}

/// The holder's answer to a limit that ended its lease.
#[derive(Clone)]
pub(crate) struct Overrun(Arc<dyn Fn(&LeaseOver) + Send + Sync>);

impl Overrun {
    pub(crate) fn call(&self, over: &LeaseOver) {
        (self.0)(over);
    }
}

impl fmt::Debug for Overrun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Overrun")
    }
}

/// The part of the settings that the watchdog needs, in a few words of memory per lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RenewalPlan {
    pub(crate) auto_renew: bool,
    /// Added to the ttl in every renewal.
    pub(crate) lock_delay: Duration,
    /// The longest time between two signs of progress.
    pub(crate) progress_every: Option<Duration>,
    renew_every: Option<Duration>,
    attempt_timeout: Option<Duration>,
    retry_budget: Option<Duration>,
}

/// A lease's renewal schedule, derived from its settings, its TTL and recent latency measurements. See
/// [`Lease::plan`](crate::Lease::plan).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Plan {
    /// The maximum time between renewals.
    pub interval: Duration,
    /// The timeout of one renewal, after which it is retried.
    pub attempt_timeout: Duration,
    /// The maximum time spent retrying failed renewals, after which the lease expires.
    pub retry_budget: Duration,
    /// How long the holder may rely on the lease after a renewal.
    pub validity: Duration,
    /// The 99th percentile of this client's recent call latency.
    pub round_trip: Duration,
    /// The 99th percentile of the watchdog's recent wake-up delay.
    pub lag: Duration,
}

impl Plan {
    /// Whether there is time to retry a failed renewal. If not, any failure puts the lease close to expiry:
    /// use a longer TTL or a store with lower latency.
    pub fn has_room(&self) -> bool {
        // What is given up before its answer can be there fails always.
        self.round_trip <= self.attempt_timeout
            && self.interval + self.attempt_timeout + self.round_trip + self.lag <= self.validity
    }
}

impl RenewalPlan {
    /// The plan for this ttl, where calls take `round_trip` and wake-ups are late by `lag`: a slow call is waited for,
    /// and the earlier renewed, so that one failure leaves time for another try. What the user has set stays, as far
    /// as a ttl that was shortened since leaves that time.
    pub(crate) fn derive(&self, ttl: Duration, round_trip: Duration, lag: Duration) -> Plan {
        let mut attempt_timeout = self.attempt_timeout(ttl);
        if self.attempt_timeout.is_none() && !crate::mutant!(MeasuredIsIgnored) {
            attempt_timeout = attempt_timeout.max(round_trip * 2).min(Self::attempt_timeout_max(ttl));
        }
        let mut interval = self.interval(ttl);
        if self.renew_every.is_none() && !crate::mutant!(MeasuredIsIgnored) {
            let room = attempt_timeout.saturating_add(round_trip).saturating_add(lag);
            interval = interval.min(ttl.saturating_sub(room).max(ttl / 10));
        }
        let retry_budget = self.retry_budget().min(ttl.saturating_sub(interval));
        Plan { interval, attempt_timeout, retry_budget, validity: ttl, round_trip, lag }
    }

    pub(crate) fn interval(&self, ttl: Duration) -> Duration {
        self.renew_every.unwrap_or(ttl / 3).min(ttl / 2)
    }

    pub(crate) fn attempt_timeout(&self, ttl: Duration) -> Duration {
        let default = (ttl / 6).min(Duration::from_secs(10));
        self.attempt_timeout.unwrap_or(default).min(Self::attempt_timeout_max(ttl))
    }

    /// Beside the longest interval, half of the ttl, it leaves a tenth for the next try.
    fn attempt_timeout_max(ttl: Duration) -> Duration {
        ttl / 5 * 2
    }

    pub(crate) fn retry_budget(&self) -> Duration {
        self.retry_budget.unwrap_or(Duration::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contradictions_are_refused_with_both_numbers() {
        let s = Duration::from_secs;
        let refused = |settings: Settings| settings.validate().expect_err("refused").to_string();
        assert!(refused(Settings::new().ttl(Duration::ZERO)).contains("ttl"));
        let rare = refused(Settings::new().renew_every(s(20)));
        assert!(rare.contains("20s") && rare.contains("30s") && rare.contains("15s"), "{rare}");
        assert!(refused(Settings::new().attempt_timeout(s(30))).contains("outlive"));
        assert!(refused(Settings::new().min_hold(s(9)).max_hold(s(8))).contains("min_hold 9s"));
        assert!(refused(Settings::new().max_hold(Duration::ZERO)).contains("max_hold"));
        assert!(refused(Settings::new().min_hold(Duration::MAX)).contains("beyond"));
        let hangs = refused(Settings::new().renew_every(s(15)).attempt_timeout(s(20)));
        assert!(hangs.contains("15s") && hangs.contains("20s") && hangs.contains("30s"), "{hangs}");
        assert!(refused(Settings::new().retry_budget(Duration::ZERO)).contains("retry_budget"));
        // Given up at the very end of the ttl, the call that hangs has cost the lease.
        let last = refused(Settings::new().renew_every(s(15)).attempt_timeout(s(15)));
        assert!(last.contains("retry") && last.contains("27s"), "{last}");
        assert!(Settings::new().renew_every(s(15)).attempt_timeout(s(12)).validate().is_ok());
        let stops = refused(Settings::new().stop_margin(s(15)));
        assert!(stops.contains("stop_margin of 15s") && stops.contains("30s"), "{stops}");
        assert!(Settings::new().validate().is_ok());
    }

    #[test]
    fn a_plan_leaves_time_for_another_try_where_the_ttl_allows_it() {
        let (s, ms) = (Duration::from_secs, Duration::from_millis);
        let derive = |settings: Settings, round_trip, lag| settings.plan().derive(s(30), round_trip, lag);
        let usual = derive(Settings::new(), ms(2), ms(1));
        assert_eq!((usual.interval, usual.attempt_timeout), (s(10), s(5)));
        // Beyond the usual timeout every attempt would be given up.
        let slow = derive(Settings::new(), s(5), ms(100));
        assert!(slow.attempt_timeout >= s(10) && slow.interval <= s(10) && slow.has_room(), "{slow:?}");
        let given_up = derive(Settings::new(), s(14), ms(0));
        assert!(given_up.attempt_timeout < s(14) && !given_up.has_room(), "{given_up:?}");
        let hopeless = derive(Settings::new(), s(20), s(1));
        assert!(!hopeless.has_room() && hopeless.interval >= s(3), "{hopeless:?}");
        let set = derive(Settings::new().renew_every(s(9)).attempt_timeout(s(2)), s(5), s(1));
        assert_eq!((set.interval, set.attempt_timeout), (s(9), s(2)), "what the user has set stays");
        // Set for a minute, and then the ttl was shortened.
        let long = Settings::new().ttl(s(60)).renew_every(s(15)).attempt_timeout(s(15));
        let short = long.plan().derive(s(30), ms(2), ms(1));
        assert!(short.interval + short.attempt_timeout <= s(27), "{short:?}");
    }
}
