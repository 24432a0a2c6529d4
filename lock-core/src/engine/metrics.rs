//! Lease metrics. One table defines them for recording, documentation and exporters.
//!
//! With the `metrics` feature, they are sent to the recorder that the application has installed for the
//! [`metrics`](https://docs.rs/metrics) crate:
//!
//! ```ignore
//! let recorder = PrometheusBuilder::new().install_recorder()?; // metrics-exporter-prometheus, or any other
//! leasehold::metrics::enable(); // after the recorder, and before the first client
//! // … and at each scrape:
//! watchdog.publish_metrics();
//! let page = recorder.render();
//! ```
//!
//! Nothing is recorded until [`enable`] is called. Lease names are not used as labels, because their
//! cardinality is unbounded. [`election`] opts in the name of a leader election.

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// A value that only increases.
    Counter,
    /// Goes up and down; written by [`Watchdog::publish_metrics`](crate::Watchdog::publish_metrics).
    Gauge,
    /// Counts observations in buckets.
    Histogram,
}

impl Kind {
    /// The type's name in Prometheus.
    pub const fn word(self) -> &'static str {
        match self {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        }
    }
}

/// The definition of a metric.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Metric {
    /// Its name. Times are in seconds.
    pub name: &'static str,
    /// Its type.
    pub kind: Kind,
    /// Its labels, with the possible values of each. `backend` can be the name of any store.
    pub labels: &'static [(&'static str, &'static [&'static str])],
    /// A one-sentence description.
    pub help: &'static str,
    /// The upper bounds of a histogram's buckets, in seconds.
    pub buckets: &'static [f64],
}

const BACKEND: (&str, &[&str]) = ("backend", &[]);
const ACQUIRED: &[&str] = &["granted", "busy", "timeout", "cancelled", "error"];
const RENEWED: &[&str] = &["renewed", "lost", "failed"];
const RELEASED: &[&str] = &["released", "already_released", "not_held", "failed"];
const CAUSES: &[&str] =
    &["expired", "expired_in_store", "taken", "revoked", "store_forgot", "session_ended", "paused"];
const LIMITS: &[&str] = &["max_hold", "deadline", "no_progress"];
const OPS: &[&str] = &["acquire", "renew", "release"];
const ANSWERED: &[&str] = &["ok", "error", "timeout"];
const SITES: &[&str] = &["steps", "file", "http", "sqlite", "postgres", "redis", "etcd", "zk"];

/// From half a millisecond to a minute.
const CALLS: &[f64] =
    &[0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0];
/// From a tenth of a second to a week.
const HOLDS: &[f64] = &[
    0.1,
    0.5,
    1.0,
    5.0,
    15.0,
    30.0,
    60.0,
    300.0,
    900.0,
    3600.0,
    4.0 * 3600.0,
    24.0 * 3600.0,
    7.0 * 24.0 * 3600.0,
];

macro_rules! metrics {
    ($($constant:ident $kind:ident $name:literal [$($label:expr),*] $buckets:expr, $help:literal;)+) => {
        $(
            #[cfg_attr(not(feature = "metrics"), allow(dead_code))]
            const $constant: Metric = Metric {
                name: $name,
                kind: Kind::$kind,
                labels: &[$($label),*],
                help: $help,
                buckets: $buckets,
            };
        )+
        /// Every metric.
        pub const METRICS: &[Metric] = &[$($constant),+];
    };
}

metrics! {
    ACQUIRE_TOTAL Counter "leasehold_acquire_total" [BACKEND, ("outcome", ACQUIRED)] &[],
        "Completed acquisitions.";
    ACQUIRE_WAIT Histogram "leasehold_acquire_wait_seconds" [BACKEND, ("outcome", ACQUIRED)] CALLS,
        "Duration of an acquisition, including the wait.";
    HELD Gauge "leasehold_held" [BACKEND] &[],
        "Leases currently held.";
    HOLD Histogram "leasehold_hold_seconds" [BACKEND] HOLDS,
        "How long a lease was held, however it ended.";
    RENEW_TOTAL Counter "leasehold_renew_total" [BACKEND, ("outcome", RENEWED)] &[],
        "Renewal attempts, per lease; a failed one is retried.";
    MARGIN Histogram "leasehold_margin_seconds" [BACKEND] CALLS,
        "Time left on a lease when its renewal was acknowledged; low values precede losses.";
    REMAINING Gauge "leasehold_remaining_seconds_min" [BACKEND] &[],
        "Shortest time left on any held lease; NaN when none is held.";
    FAILURES Gauge "leasehold_renew_consecutive_failures" [BACKEND] &[],
        "Highest number of consecutive renewal failures of any held lease.";
    LOST_TOTAL Counter "leasehold_lost_total" [BACKEND, ("cause", CAUSES)] &[],
        "Lost leases, by cause.";
    OVERRUNS_TOTAL Counter "leasehold_deadline_overruns_total" [BACKEND, ("limit", LIMITS)] &[],
        "Leases that reached a limit set by their holder.";
    RELEASE_TOTAL Counter "leasehold_release_total" [BACKEND, ("outcome", RELEASED)] &[],
        "Releases whose outcome the caller awaited.";
    REJECTED_TOTAL Counter "leasehold_fencing_rejected_total" [("site", SITES)] &[],
        "Writes that a resource rejected because of a stale token.";
    REQUESTS_TOTAL Counter "leasehold_requests_total" [BACKEND, ("op", OPS), ("outcome", ANSWERED)] &[],
        "Requests sent to a store.";
    REQUEST Histogram "leasehold_request_duration_seconds" [BACKEND, ("op", OPS)] CALLS,
        "Latency of the requests that the store responded to.";
    WAITERS Gauge "leasehold_waiters" [BACKEND] &[],
        "Acquisitions in this process that are waiting for a name.";
    WATCH_LAG Gauge "leasehold_watch_lag_seconds" [BACKEND] &[],
        "Upper bound on the wake-up delay of the last waiter granted: 0 if the store notified it, else the \
         time since its last poll; NaN before the first.";
    CLOCK_OFFSET Gauge "leasehold_clock_offset_seconds" [BACKEND] &[],
        "How far the store's clock was ahead at the last reading; NaN except on Redis and PostgreSQL.";
    LEADER Gauge "leasehold_leader_status" [("election", &[])] &[],
        "1 while this process is the leader of an election, else 0.";
    TRANSITIONS_TOTAL Counter "leasehold_leader_transitions_total" [("election", &[])] &[],
        "How often this process became the leader.";
    BUILD Gauge "leasehold_build_info" [("version", &[])] &[],
        "Always 1; the label carries the library version.";
}

/// What the watchdog knows of the leases on stores of one kind.
#[cfg(feature = "metrics")]
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Standing {
    pub(crate) held: u32,
    pub(crate) least_remaining: Option<std::time::Duration>,
    pub(crate) failures: u32,
}

#[cfg(feature = "metrics")]
pub(crate) use live::{Meters, elections, publish};
#[cfg(feature = "metrics")]
pub use live::{election, enable};

/// Counts a write that a resource rejected because of a stale token. `site` is a one-word label for the
/// resource.
pub fn fencing_rejected(site: &'static str) {
    #[cfg(feature = "metrics")]
    live::fencing_rejected(site);
    #[cfg(not(feature = "metrics"))]
    let _ = site;
}

/// Records a reading of the store's wall clock, in microseconds since the Unix epoch. A backend calls this as
/// soon as the reading arrives.
pub fn store_clock(backend: &'static str, store_us: u64, context: &crate::BackendContext) {
    if let Some(meters) = Meters::of(backend) {
        meters.clock_offset((store_us as f64 - context.clock().unix_micros() as f64) / 1e6);
    }
}

/// Counts a loss or limit that was imminent when the work under `lease` was stopped. A program that stops its
/// work early and releases the lease calls this, because the lease itself never reaches that state.
pub fn stopped(lease: &crate::Lease, end: &crate::LeaseState) {
    if let Some(meters) = Meters::of(lease.cell.backend) {
        meters.over(end);
    }
}

/// Nothing is measured in this build: no value of this exists.
#[cfg(not(feature = "metrics"))]
#[derive(Debug)]
pub(crate) enum Meters {}

#[cfg(not(feature = "metrics"))]
mod off {
    use std::time::Duration;

    use super::Meters;
    use crate::LeaseState;

    impl Meters {
        pub(crate) const fn of(_: &'static str) -> Option<&'static Self> {
            None
        }
        pub(crate) fn clock_offset(&self, _: f64) {
            match *self {}
        }
        pub(crate) fn watch_lag(&self, _: Duration) {
            match *self {}
        }
        pub(crate) fn waiters(&self, _: isize) {
            match *self {}
        }
        pub(crate) fn acquired(&self, _: &crate::LeaseName, _: &'static str, _: Duration) {
            match *self {}
        }
        pub(crate) fn requested(&self, _: &'static str, _: &'static str, _: Duration) {
            match *self {}
        }
        pub(crate) fn renewed(&self, _: &'static str, _: Duration) {
            match *self {}
        }
        pub(crate) fn released(&self, _: &'static str) {
            match *self {}
        }
        pub(crate) fn held(&self, _: Duration) {
            match *self {}
        }
        pub(crate) fn over(&self, _: &LeaseState) {
            match *self {}
        }
    }
}

#[cfg(feature = "metrics")]
mod live {
    use std::collections::BTreeMap;
    use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicU64, Ordering};
    use std::time::Duration;

    use ::metrics::{
        Counter, Histogram, Label, counter, describe_counter, describe_gauge, describe_histogram, gauge,
        histogram,
    };

    use super::*;
    use crate::types::fork::Static;
    use crate::{LeaseName, LeaseState};

    static HAS_ELECTIONS: AtomicBool = AtomicBool::new(false);
    static ELECTIONS: Static<BTreeMap<LeaseName, Counter>> = Static::new(BTreeMap::new());
    static ENABLED: AtomicBool = AtomicBool::new(false);
    static KNOWN: Static<BTreeMap<&'static str, &'static Meters>> = Static::new(BTreeMap::new());

    /// Begins to measure, and describes the metrics to the recorder. Call it once a recorder is installed and before
    /// the first client is made: clients that are there already are not measured.
    pub fn enable() {
        for metric in METRICS {
            match metric.kind {
                Kind::Counter => describe_counter!(metric.name, metric.help),
                Kind::Gauge => describe_gauge!(metric.name, metric.help),
                Kind::Histogram => describe_histogram!(metric.name, metric.help),
            }
        }
        for site in SITES {
            counter!(REJECTED_TOTAL.name, "site" => *site).increment(0);
        }
        gauge!(BUILD.name, "version" => env!("CARGO_PKG_VERSION")).set(1.0);
        ENABLED.store(true, Ordering::Release);
    }

    /// Declares that whoever holds `name` is a leader: the name becomes the label `election` of the leader metrics, for the
    /// life of the process. Call it after [`enable`], and for a few names only.
    pub fn election(name: &LeaseName) {
        let transitions = counter!(TRANSITIONS_TOTAL.name, "election" => name.to_string());
        transitions.increment(0);
        // Dropped outside the lock: it is the recorder's.
        let _replaced = ELECTIONS.locked().insert(name.given(), transitions);
        HAS_ELECTIONS.store(true, Ordering::Release);
    }

    /// The declared elections, none of them led.
    pub(crate) fn elections() -> BTreeMap<LeaseName, bool> {
        ELECTIONS.locked().keys().map(|name| (name.clone(), false)).collect()
    }

    /// The recorder's handles for the leases on stores of one kind: asked for once, since each costs a search.
    #[derive(Debug)]
    pub(crate) struct Meters {
        acquired: Vec<(Counter, Histogram)>,
        renewed: Vec<Counter>,
        margin: Histogram,
        released: Vec<Counter>,
        lost: Vec<Counter>,
        overruns: Vec<Counter>,
        held: Histogram,
        requested: Vec<(Vec<Counter>, Histogram)>,
        waiters: AtomicIsize,
        /// The bits of an `f64`, as the next one.
        clock_offset: AtomicU64,
        watch_lag: AtomicU64,
    }

    impl Meters {
        /// None unless measuring was enabled. There are as many as there are kinds of stores.
        pub(crate) fn of(backend: &'static str) -> Option<&'static Self> {
            if !ENABLED.load(Ordering::Acquire) {
                return None;
            }
            let known = || KNOWN.locked();
            if let Some(meters) = known().get(backend) {
                return Some(meters);
            }
            // Outside the lock: the recorder is the user's code. Threads that race here leak one set each, once.
            let meters = Box::leak(Box::new(Self::new(backend)));
            Some(known().entry(backend).or_insert(meters))
        }

        fn new(backend: &'static str) -> Self {
            let labels = |more: &[(&'static str, &'static str)]| -> Vec<Label> {
                let all = [("backend", backend)].into_iter().chain(more.iter().copied());
                all.map(|(key, value)| Label::from_static_parts(key, value)).collect()
            };
            // All of them at once: a counter that appears with its first event seems never to have grown.
            let counters = |metric: Metric, key: &'static str, words: &[&'static str]| -> Vec<Counter> {
                words.iter().map(|word| counter!(metric.name, labels(&[(key, word)]))).collect()
            };
            let acquired = counters(ACQUIRE_TOTAL, "outcome", ACQUIRED).into_iter().zip(ACQUIRED);
            let requested = OPS.iter().map(|op| {
                let of = |outcome| counter!(REQUESTS_TOTAL.name, labels(&[("op", op), ("outcome", outcome)]));
                (ANSWERED.iter().copied().map(of).collect(), histogram!(REQUEST.name, labels(&[("op", op)])))
            });
            Meters {
                acquired: acquired
                    .map(|(total, word)| (total, histogram!(ACQUIRE_WAIT.name, labels(&[("outcome", word)]))))
                    .collect(),
                renewed: counters(RENEW_TOTAL, "outcome", RENEWED),
                margin: histogram!(MARGIN.name, labels(&[])),
                released: counters(RELEASE_TOTAL, "outcome", RELEASED),
                lost: counters(LOST_TOTAL, "cause", CAUSES),
                overruns: counters(OVERRUNS_TOTAL, "limit", LIMITS),
                held: histogram!(HOLD.name, labels(&[])),
                requested: requested.collect(),
                waiters: AtomicIsize::new(0),
                clock_offset: AtomicU64::new(f64::NAN.to_bits()),
                watch_lag: AtomicU64::new(f64::NAN.to_bits()),
            }
        }

        /// The store's clock is so many seconds ahead.
        pub(crate) fn clock_offset(&self, seconds: f64) {
            self.clock_offset.store(seconds.to_bits(), Ordering::Relaxed);
        }

        /// A waiter was granted, and woke so late at most.
        pub(crate) fn watch_lag(&self, lag: Duration) {
            self.watch_lag.store(lag.as_secs_f64().to_bits(), Ordering::Relaxed);
        }

        /// So many waits have begun, or ended.
        pub(crate) fn waiters(&self, change: isize) {
            self.waiters.fetch_add(change, Ordering::Relaxed);
        }

        /// An acquire has ended after so long.
        pub(crate) fn acquired(&self, name: &LeaseName, outcome: &'static str, took: Duration) {
            if HAS_ELECTIONS.load(Ordering::Acquire) && outcome == "granted" {
                let transitions = ELECTIONS.locked().get(&name.given()).cloned();
                transitions.inspect(|transitions| transitions.increment(1));
            }
            if let Some((total, wait)) = at(&self.acquired, ACQUIRED, outcome) {
                total.increment(1);
                wait.record(took.as_secs_f64());
            }
        }

        /// A call to the store has ended after so long.
        #[inline(always)] // the search for a constant label is folded away
        pub(crate) fn requested(&self, op: &'static str, outcome: &'static str, took: Duration) {
            let Some((totals, duration)) = at(&self.requested, OPS, op) else { return };
            if let Some(total) = at(totals, ANSWERED, outcome) {
                total.increment(1);
            }
            if outcome != "timeout" {
                duration.record(took.as_secs_f64());
            }
        }

        /// One lease was renewed or not, with so much left.
        pub(crate) fn renewed(&self, outcome: &'static str, left: Duration) {
            if let Some(total) = at(&self.renewed, RENEWED, outcome) {
                total.increment(1);
            }
            if outcome == "renewed" {
                self.margin.record(left.as_secs_f64());
            }
        }

        /// A release has ended.
        pub(crate) fn released(&self, outcome: &'static str) {
            if let Some(total) = at(&self.released, RELEASED, outcome) {
                total.increment(1);
            }
        }

        /// A lease was held for so long.
        pub(crate) fn held(&self, held: Duration) {
            self.held.record(held.as_secs_f64());
        }

        /// A lease ended otherwise than by its release.
        pub(crate) fn over(&self, state: &LeaseState) {
            let total = match state {
                LeaseState::Lost(cause) => at(&self.lost, CAUSES, cause.word()),
                _ => at(&self.overruns, LIMITS, state.word()),
            };
            if let Some(total) = total {
                total.increment(1);
            }
        }
    }

    /// The handle of a label's value. There are a few, and most are among the first.
    #[inline(always)]
    fn at<'a, T>(handles: &'a [T], words: &[&str], word: &str) -> Option<&'a T> {
        handles.get(words.iter().position(|known| *known == word)?)
    }

    pub(super) fn fencing_rejected(site: &'static str) {
        if ENABLED.load(Ordering::Acquire) {
            counter!(REJECTED_TOTAL.name, "site" => site).increment(1);
        }
    }

    /// Writes the gauges; those of stores that nobody holds anything on any more too.
    pub(crate) fn publish(
        standing: &BTreeMap<&'static str, Standing>,
        elections: &BTreeMap<LeaseName, bool>,
    ) {
        for (name, is_led) in elections {
            gauge!(LEADER.name, "election" => name.to_string()).set(f64::from(*is_led));
        }
        let known = KNOWN.locked().clone();
        for (backend, meters) in known {
            gauge!(WAITERS.name, "backend" => backend).set(meters.waiters.load(Ordering::Relaxed) as f64);
            for (metric, bits) in [(CLOCK_OFFSET, &meters.clock_offset), (WATCH_LAG, &meters.watch_lag)] {
                gauge!(metric.name, "backend" => backend).set(f64::from_bits(bits.load(Ordering::Relaxed)));
            }
            let Standing { held, least_remaining, failures } =
                standing.get(backend).copied().unwrap_or_default();
            gauge!(HELD.name, "backend" => backend).set(f64::from(held));
            gauge!(REMAINING.name, "backend" => backend)
                .set(least_remaining.map_or(f64::NAN, |left| left.as_secs_f64()));
            gauge!(FAILURES.name, "backend" => backend).set(f64::from(failures));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_the_rules_of_prometheus() {
        for metric in METRICS {
            let name = metric.name;
            assert!(name.starts_with("leasehold_"), "{name}");
            assert_eq!(name.ends_with("_total"), metric.kind == Kind::Counter, "{name}");
            assert!(name.ends_with("_seconds") || metric.kind != Kind::Histogram, "{name}");
            assert_eq!(metric.buckets.is_empty(), metric.kind != Kind::Histogram, "{name}");
            assert!(metric.buckets.is_sorted() && metric.help.ends_with('.'), "{name}");
        }
        let mut names: Vec<_> = METRICS.iter().map(|metric| metric.name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), METRICS.len());
    }
}
