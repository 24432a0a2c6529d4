//! The one rule for a failed request: whether it is sent again, and when.
//!
//! A [`Setback`] says what the failure means, and a [`Retry`] how long the caller outlasts each kind. Waits, pending writes,
//! elections, the CLI and the Python package differ only in those limits and in their pauses.

use std::time::Duration;

use crate::kit::backoff::Backoff;
use crate::{BackendContext, BackendError, BootTime, ErrorKind, WriteKind};

/// In a long outage, a pause grows to this fraction of it.
const OUTAGE_BACKOFF_DIVISOR: u32 = 32;
/// The shortest pause after a request that has taken long to fail.
const PAUSE_MIN: Duration = Duration::from_millis(25);
/// The longest outage after which a backend still removes what it has left in the store.
const LEFTOVER_LIMIT: Duration = Duration::from_secs(300);

/// What a failed request says about the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Setback {
    /// The request has lost a race against other clients, which proves that the store works.
    Contention,
    /// The store is away, silent or temporarily out of service.
    Outage,
    /// An outage in which the server is up, and has no free connection.
    Full,
    /// An outage in which the client has more calls than the store can serve.
    Overload,
    /// The store works, but grants nothing for this long: see [`BackendError::recovers_in`].
    Recovery(Duration),
    /// A permission is missing, for good or while permissions are being replaced.
    Denied,
    /// A first connection has reached a replica: the address is wrong, or its primary has just been demoted.
    Replica,
    /// The same request would fail again.
    Permanent,
}

impl Setback {
    /// The meaning of `error` for a client that has connected before.
    pub fn of(error: &BackendError) -> Self {
        Self::classify(error, error.is_outage())
    }

    /// The meaning of `error` at the first connection. Credentials that have never worked are a mistake, not an outage.
    pub fn of_first_connection(error: &BackendError) -> Self {
        Self::classify(error, error.is_retryable())
    }

    /// Whether the store has not answered the request.
    pub(crate) fn is_outage(self) -> bool {
        matches!(self, Setback::Outage | Setback::Full | Setback::Overload)
    }

    fn classify(error: &BackendError, is_outage: bool) -> Self {
        if let Some(left) = error.recovers_in() {
            return Setback::Recovery(left);
        }
        match error.kind() {
            _ if error.is_contention() => Setback::Contention,
            _ if error.is_connection_limit() => Setback::Full,
            _ if error.is_overload() => Setback::Overload,
            _ if is_outage => Setback::Outage,
            _ if error.is_replica() => Setback::Replica,
            ErrorKind::PermissionDenied => Setback::Denied,
            _ => Setback::Permanent,
        }
    }
}

/// The pauses of one kind of caller. They double from `first`.
#[derive(Clone, Copy, Debug)]
struct Pauses {
    first: Duration,
    /// The longest pause at the start of an outage, so that the caller is prompt after a failover.
    failover: Duration,
    /// The longest pause in a long outage, so that many callers do not overload a store that comes back.
    longest: Duration,
    /// Whether callers begin together, and have to drift apart.
    has_jitter: bool,
    /// Whether each try opens a connection, and so makes a full server worse.
    connects: bool,
}

impl Pauses {
    const fn of_writes(failover_ms: u64, longest_ms: u64) -> Self {
        Pauses {
            first: Duration::from_millis(50),
            failover: Duration::from_millis(failover_ms),
            longest: Duration::from_millis(longest_ms),
            has_jitter: false,
            connects: false,
        }
    }

    /// A client may have thousands of releases.
    const WRITE: Self = Self::of_writes(1_000, 30_000);
    /// A record has to reach a store that returns before the next holder starts.
    const RECORD: Self = Self::of_writes(500, 500);
    /// A history gets only a moment at an exit.
    const HISTORY: Self = Self::of_writes(200, 200);
    /// After a failover of 40 s, a waiter is still back within 1.25 s.
    const REQUEST: Self =
        Pauses { first: Duration::from_millis(25), has_jitter: true, ..Self::of_writes(500, 5_000) };
    const CONNECTION: Self = Pauses {
        first: Duration::from_millis(500),
        has_jitter: true,
        connects: true,
        ..Self::of_writes(1_000, 8_000)
    };
}

/// The retries of one caller. It does no I/O, and is told the time.
#[derive(Clone, Debug)]
pub struct Retry {
    /// For how long after the first failed request anything is retried.
    pub limit: Duration,
    /// For how long the store may be out without a response in between. By default only `limit` applies.
    pub outage_limit: Duration,
    /// For how long a denial or a replica counts as part of a failover. It is zero by default, and [`Retry::DOUBT_MAX`] for a
    /// caller that has reason to trust its configuration.
    pub doubt_limit: Duration,
    pauses: Pauses,
    backoff: Backoff,
    /// The first failed request since the last success.
    began: Option<BootTime>,
    /// The first failed request since the last response of any kind.
    outage_began: Option<BootTime>,
    /// The first and the last of the recent doubts. Answers between them do not count: only writes may be denied.
    doubts: Option<(BootTime, BootTime)>,
}

impl Retry {
    /// A stock failover or a replacement of permissions ends within this time.
    pub const DOUBT_MAX: Duration = Duration::from_secs(60);

    fn with(pauses: Pauses, limit: Duration) -> Self {
        Retry {
            limit,
            outage_limit: Duration::MAX,
            doubt_limit: Duration::ZERO,
            pauses,
            backoff: Backoff::new(pauses.first, pauses.failover),
            began: None,
            outage_began: None,
            doubts: None,
        }
    }

    /// For a holder's requests.
    pub(crate) fn new(limit: Duration) -> Self {
        Retry::with(Pauses::WRITE, limit)
    }

    pub(crate) fn of(kind: WriteKind, limit: Duration) -> Self {
        match kind {
            WriteKind::Record => Retry::with(Pauses::RECORD, limit).through_denials(),
            WriteKind::Release => Retry::new(limit).through_denials(),
            WriteKind::History => Retry::with(Pauses::HISTORY, limit),
            WriteKind::Cleanup | WriteKind::Leave | WriteKind::Replica => Retry::new(limit),
        }
    }

    /// For a queue entry or a node that is no longer wanted. It expires by itself in the end.
    pub fn of_leftover() -> Self {
        Retry::new(LEFTOVER_LIMIT)
    }

    /// For requests whose caller is waiting for the answer.
    pub fn of_request(limit: Duration) -> Self {
        Retry::with(Pauses::REQUEST, limit)
    }

    /// For a caller that does not wait. Its last request begins while a quarter of the operation `timeout` is left.
    pub fn of_try(timeout: Duration) -> Self {
        Retry::of_request(timeout / 4 * 3)
    }

    /// For tries that may each have to connect.
    pub fn of_connection(limit: Duration) -> Self {
        Retry::with(Pauses::CONNECTION, limit)
    }

    /// For a caller whose permissions have worked: a denial is probably part of their replacement.
    #[must_use]
    pub fn through_denials(self) -> Self {
        Retry { doubt_limit: Self::DOUBT_MAX, ..self }
    }

    /// When the first request since the last success was sent, if one has failed.
    pub fn failing_since(&self) -> Option<BootTime> {
        self.began
    }

    /// A request has succeeded, so the limits start over.
    pub fn answered(&mut self, now: BootTime) {
        self.responded();
        // A store that denies only some requests would otherwise be asked without a pause.
        if self.doubted_since(now).is_none() {
            self.backoff.reset();
        }
    }

    /// As [`Retry::answered`], for a response that was of no use: the pauses keep growing.
    pub(crate) fn responded(&mut self) {
        (self.began, self.outage_began) = (None, None);
    }

    /// Dates the failures that follow. Only the first one counts, so that every outage reaches its limit.
    pub(crate) fn note_failure(&mut self, sent_at: BootTime) {
        self.began.get_or_insert(sent_at);
        self.outage_began.get_or_insert(sent_at);
    }

    /// When to repeat a request that was sent at `sent_at` and has failed; `None` if the caller should report the failure.
    pub fn next(&mut self, setback: Setback, sent_at: BootTime, now: BootTime) -> Option<BootTime> {
        self.note_failure(sent_at);
        self.outage_began = self.outage_began.filter(|_| setback.is_outage());
        let outage = now.since(self.outage_began.unwrap_or(now));
        let may_pass = match setback {
            Setback::Contention | Setback::Recovery(_) => true,
            Setback::Outage | Setback::Full | Setback::Overload => outage < self.outage_limit,
            Setback::Denied | Setback::Replica => {
                let first = self.doubted_since(now).unwrap_or(now);
                self.doubts = Some((first, now));
                now.since(first) < self.doubt_limit
            }
            Setback::Permanent => false,
        };
        if !may_pass || now.since(self.began.unwrap_or(now)) >= self.limit {
            return None;
        }
        let Pauses { failover, longest, has_jitter, connects, .. } = self.pauses;
        if let Setback::Recovery(left) = setback {
            // Asking costs no request, and keeps the error current for the tasks that wait behind this one.
            return Some(now + left.min(failover));
        }
        let spares_server = connects && setback == Setback::Full;
        self.backoff.longest =
            if spares_server { longest } else { (outage / OUTAGE_BACKOFF_DIVISOR).clamp(failover, longest) };
        let pause = if has_jitter { self.backoff.next_jittered() } else { self.backoff.next_pause() };
        // A request that has timed out counts as most of the pause, or a name would stay idle for both after a failover.
        Some(if spares_server { now + pause } else { (sent_at + pause).max(now + pause.min(PAUSE_MIN)) })
    }

    /// Sleeps until a request that has failed with `error` is due again. Returns false if it is not repeated, or if the watchdog
    /// has stopped.
    pub async fn pause(&mut self, context: &BackendContext, error: &BackendError, sent_at: BootTime) -> bool {
        let Some(next) = self.next(Setback::of(error), sent_at, context.now()) else { return false };
        context.sleep_until(next).await;
        context.now() >= next
    }

    fn doubted_since(&self, now: BootTime) -> Option<BootTime> {
        self.doubts.filter(|(_, last)| now.since(*last) < Self::DOUBT_MAX / 2).map(|(first, _)| first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Effect;

    const MINUTE: Duration = Duration::from_secs(60);

    /// The times of the requests, if each fails at once.
    fn requests(mut retry: Retry, setback: Setback) -> Vec<Duration> {
        let (mut now, mut times) = (BootTime::ZERO, vec![Duration::ZERO]);
        while let Some(next) = retry.next(setback, now, now) {
            now = next;
            times.push(now.since(BootTime::ZERO));
        }
        times
    }

    fn seconds_outlasted(retry: Retry, setback: Setback) -> u64 {
        requests(retry, setback).pop().expect("one").as_secs()
    }

    fn longest_pause(times: &[Duration], within: Duration) -> Duration {
        let pauses = times.windows(2).filter(|pair| pair[0] < within).map(|pair| pair[1] - pair[0]);
        pauses.max().expect("a retry")
    }

    #[test]
    fn a_rejected_login_is_an_outage_only_for_a_client_that_has_connected() {
        let error = |kind| BackendError::new(kind, Effect::None, "test", "op", "");
        let rows = [
            (error(ErrorKind::Timeout), Setback::Outage, Setback::Outage),
            (error(ErrorKind::Timeout).with_contention(), Setback::Contention, Setback::Contention),
            (error(ErrorKind::Unavailable).with_connection_limit(), Setback::Full, Setback::Full),
            (error(ErrorKind::Unavailable).with_overload(), Setback::Overload, Setback::Overload),
            (error(ErrorKind::PermissionDenied), Setback::Denied, Setback::Denied),
            (error(ErrorKind::PermissionDenied).with_refused_connection(), Setback::Outage, Setback::Denied),
            (error(ErrorKind::ConfigInvalid).with_replica(), Setback::Replica, Setback::Replica),
            (error(ErrorKind::Corrupt), Setback::Permanent, Setback::Permanent),
        ];
        for (error, later, first) in rows {
            assert_eq!(
                (Setback::of(&error), Setback::of_first_connection(&error)),
                (later, first),
                "{error:#?}"
            );
        }
    }

    #[test]
    fn a_release_is_prompt_through_a_failover_and_slows_down_in_a_long_outage() {
        let times = requests(Retry::of(WriteKind::Release, MINUTE * 60), Setback::Outage);
        assert!(longest_pause(&times, MINUTE) < Duration::from_secs(2));
        assert!(times.len() < 300 && times[times.len() - 1] >= MINUTE * 60, "{}", times.len());
    }

    #[test]
    fn a_record_stays_prompt() {
        let times = requests(Retry::of(WriteKind::Record, MINUTE * 5), Setback::Outage);
        assert_eq!(longest_pause(&times, Duration::MAX), Duration::from_millis(500));
    }

    #[test]
    fn only_records_and_releases_outlast_denials_and_only_for_a_minute() {
        let last = |write, setback| seconds_outlasted(Retry::of(write, MINUTE * 5), setback);
        for write in [WriteKind::Record, WriteKind::Release] {
            assert!((60..=62).contains(&last(write, Setback::Denied)), "{write:?}");
            assert_eq!(last(write, Setback::Permanent), 0, "{write:?}");
        }
        assert_eq!(last(WriteKind::Cleanup, Setback::Denied), 0);
    }

    #[test]
    fn a_replica_counts_as_a_mistake_after_a_minute() {
        let retry = Retry::of_connection(Duration::MAX).through_denials();
        assert!((60..=61).contains(&seconds_outlasted(retry, Setback::Replica)));
    }

    #[test]
    fn contention_does_not_count_towards_the_outage_limit() {
        let retry = Retry { outage_limit: Duration::from_secs(5), ..Retry::of_request(MINUTE) };
        assert_eq!(seconds_outlasted(retry.clone(), Setback::Outage), 5);
        assert_eq!(seconds_outlasted(retry, Setback::Contention), 60);
    }

    #[test]
    fn connections_to_a_full_server_slow_down_at_once() {
        let pause = |setback| longest_pause(&requests(Retry::of_connection(MINUTE), setback), MINUTE / 2);
        assert!(pause(Setback::Outage) <= Duration::from_secs(1));
        assert!(pause(Setback::Full) >= Duration::from_secs(4));
    }
}
