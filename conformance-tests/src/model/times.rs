//! How time goes in a sequence: how long grants last, how far steps go, and what is too close to an end.

use std::time::Duration;

use leasehold_core::{Expiry, Profile, TtlChange};

use crate::cases::SOON;

/// How many ttls, and steps, there are to choose from.
pub(super) const TTLS: usize = 3;
pub(super) const STEPS: usize = 4;

/// In real time a call may be answered so much later than it was due, before its sequence is dropped.
pub(super) const BEHIND_MAX: Duration = Duration::from_millis(250);
/// The steps suit a store whose granularity and shortest ttl are at most these. For a coarser one they are stretched.
const GRANULARITY_MS: u64 = 1_000;
const TTL_MIN_MS: u64 = 4_000;

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// The tick of a ZooKeeper ensemble, which its profile shows only through the shortest ttl. The shortest session is two ticks
/// by default. A single server offers that as it is, and an ensemble 5/7 of one tick, which is no round number.
fn ensemble_tick_ms(profile: &Profile) -> Option<u64> {
    let shortest = ms(profile.ttl_min);
    // The shortest ttl of a server with very short sessions is the client's own limit, 250 ms.
    let is_ensemble = matches!(profile.name, "zk" | "migrate") && !shortest.is_multiple_of(50);
    is_ensemble.then(|| (shortest * 7).div_ceil(5))
}

/// All in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Times {
    /// None divides another, so that an end is nobody else's end.
    pub(super) ttls_ms: [u64; TTLS],
    pub(super) steps_ms: [u64; STEPS],
    /// No step ends so close before an end, or after it: there the store decides.
    before_ms: u64,
    after_ms: u64,
    /// How much later than a grant a kept name may end.
    pub(super) kept_late_ms: u64,
    /// Grants of one process share a countdown, which began up to half a ttl before a grant that joins it (I3).
    pub(super) are_shared: bool,
    /// No step begins later.
    pub(super) most_ms: u64,
}

impl Times {
    /// Nothing but the store's granularity is unclear, and hours cost nothing.
    pub(super) const VIRTUAL: Times = Times {
        ttls_ms: [5_003, 11_027, 60_013],
        steps_ms: [701, 2_903, 7_307, 31_121],
        before_ms: 50,
        after_ms: 50,
        kept_late_ms: 0,
        are_shared: false,
        most_ms: u64::MAX,
    };

    /// A few seconds of real time, on this store. A name may become free as late as the cases about expiry allow, and a
    /// grant was made as late as a sequence may be behind.
    pub(super) fn real(profile: &Profile) -> Times {
        // What moves to have another ttl shares the one that it leaves.
        let are_shared = matches!(profile.expiry, Expiry::Session | Expiry::Mixed)
            || profile.ttl_change == TtlChange::Move;
        // Long enough for a while in which a grant has not run out for certain.
        let shortest = ms(profile.ttl_min).max(if are_shared { 2_003 } else { 701 });
        let stretch = shortest.div_ceil(TTL_MIN_MS).max(ms(profile.ttl_granularity).div_ceil(GRANULARITY_MS));
        // Servers end sessions on a tick of their own, which is up to half of the shortest session: 2 s on a stock ZooKeeper.
        let has_sessions = matches!(profile.expiry, Expiry::Session | Expiry::Mixed);
        let tick = if has_sessions { ms(profile.ttl_min) / 2 } else { 0 };
        // On an ensemble the session of a kept name is one tick longer than was asked, and ends up to another tick late.
        let kept_ticks = ensemble_tick_ms(profile).filter(|_| has_sessions).map_or(tick, |tick| 2 * tick);
        let times = Times {
            // The last one outlives every sequence.
            ttls_ms: [shortest, 2 * shortest + 203, 60_013 * stretch],
            steps_ms: [97, 307, 1_009, 1_801].map(|step| step * stretch),
            before_ms: ms(BEHIND_MAX + profile.margin) + 1,
            after_ms: ms(BEHIND_MAX + profile.ttl_granularity + SOON) + tick + 1,
            kept_late_ms: kept_ticks - tick,
            are_shared,
            most_ms: shortest + 2_800 * stretch + tick,
        };
        times.within(profile)
    }

    /// The same, with no ttl above the longest that the store takes, and with its expiry lag.
    pub(super) fn within(self, profile: &Profile) -> Times {
        let ttls_ms = self.ttls_ms.map(|ttl| ttl.min(ms(profile.ttl_max)));
        let lag = ms(profile.expiry_lag);
        Times { ttls_ms, after_ms: self.after_ms + lag, most_ms: self.most_ms.saturating_add(lag), ..self }
    }

    /// How much earlier than after its whole time a grant of this ttl may end.
    pub(super) fn early_ms(&self, ttl: usize) -> u64 {
        if self.are_shared { self.ttls_ms[ttl] / 2 } else { 0 }
    }

    /// When it is clear again who holds a name that ends at `until_ms`, or up to `early_ms` before, if it is not at
    /// `now_ms`.
    pub(super) fn clear_after(&self, now_ms: u64, until_ms: u64, early_ms: u64) -> Option<u64> {
        let clear_ms = until_ms.saturating_add(self.after_ms);
        let unclear_ms = now_ms.saturating_add(self.before_ms + early_ms);
        (unclear_ms > until_ms && now_ms < clear_ms).then_some(clear_ms)
    }

    /// As [`Times::clear_after`], for a name that is kept until `until_ms`.
    pub(super) fn kept_clear_after(&self, now_ms: u64, until_ms: u64) -> Option<u64> {
        self.clear_after(now_ms, until_ms.saturating_add(self.kept_late_ms), self.kept_late_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortest_grant_is_clear_for_a_while_and_then_unclear_and_then_free() {
        let times = Times::real(&Profile::new("test"));
        let end = times.ttls_ms[0];
        assert_eq!(times.early_ms(0), 0);
        assert!(times.clear_after(0, end, 0).is_none() && times.clear_after(end / 2, end, 0).is_none());
        for unclear in [end - 200, end, end + 1_000] {
            let clear = times.clear_after(unclear, end, 0).expect("unclear");
            assert!(clear > end + 1_000 && times.clear_after(clear, end, 0).is_none());
        }
        assert_eq!(times.clear_after(5, u64::MAX, 0), None);
    }

    #[test]
    fn a_shared_countdown_is_clear_for_less_than_half_of_its_time() {
        let seconds = Duration::from_secs(1);
        let mut shared = Profile::new("test").with_ttl_range(seconds * 2, seconds * 9, seconds);
        shared.ttl_change = TtlChange::Move;
        let times = Times::real(&shared);
        let (end, early) = (times.ttls_ms[0], times.early_ms(0));
        assert!(
            times.clear_after(times.steps_ms[1], end, early).is_none(),
            "nothing is ever seen to be held"
        );
        assert!(times.clear_after(end / 2, end, early).is_some());
    }

    #[test]
    fn a_session_may_end_a_stock_tick_late() {
        let seconds = Duration::from_secs(1);
        let mut profile = Profile::new("test").with_ttl_range(seconds * 4, seconds * 40, seconds / 1_000);
        profile.expiry = Expiry::Session;
        assert!(Times::real(&profile).clear_after(6_000, 4_000, 0).is_some());
    }

    #[test]
    fn a_kept_name_may_end_two_ticks_late_only_on_a_zookeeper_ensemble() {
        const END: u64 = 10_000;
        // What every store is allowed.
        let slack = ms(BEHIND_MAX + SOON) + 2;
        // The ranges of ttls that the backend derives from the servers' sessions.
        for (deployment, name, (min, max), grant_late, kept_late) in [
            ("stock ensemble", "zk", (1_428, 36_000), 714, 4_000),
            ("ensemble with longer sessions", "zk", (1_428, 116_000), 714, 4_000),
            ("ensemble with a tick of 3 s", "zk", (2_142, 55_000), 1_071, 5_998),
            ("stock server", "zk", (4_000, 40_000), 2_000, 2_000),
            ("server with a tick of 100 ms", "zk", (250, 40_000), 125, 125),
            ("another store", "other", (1_428, 36_000), 714, 714),
        ] {
            let [min, max, granularity] = [min, max, 1].map(Duration::from_millis);
            let mut profile = Profile::new(name).with_ttl_range(min, max, granularity);
            profile.expiry = Expiry::Session;
            let times = Times::real(&profile);
            assert_eq!(times.kept_clear_after(END, END), Some(END + kept_late + slack), "{deployment}");
            assert_eq!(times.clear_after(END, END, 0), Some(END + grant_late + slack), "{deployment}");
            assert_eq!(times.kept_clear_after(END - times.before_ms, END), None, "{deployment}");
            assert!(times.kept_clear_after(END - times.before_ms + 1, END).is_some(), "{deployment}");
        }
    }

    #[test]
    fn ttls_keep_to_the_range_of_the_store_and_a_coarse_store_has_time_to_expire() {
        let seconds = Duration::from_secs(1);
        for (min, max, granularity) in [(4, 40, 1), (10, 30, 5)] {
            let profile =
                Profile::new("test").with_ttl_range(seconds * min, seconds * max, seconds * granularity);
            let times = Times::real(&profile);
            let range = ms(profile.ttl_min)..=ms(profile.ttl_max);
            assert!(times.ttls_ms.iter().all(|ttl| range.contains(ttl)), "{times:?}");
            assert!(times.ttls_ms[0] + times.after_ms < times.most_ms, "{times:?}");
        }
    }
}
