//! When a write is sent again.

use std::time::Duration;

use crate::kit::backoff::Backoff;
use crate::{BackendContext, BackendError, BootTime, ErrorKind, WriteKind};

/// How long a caller outlasts denials, as while its permissions are replaced. Then it reports that they are gone.
pub(crate) const DENIAL_MAX: Duration = Duration::from_secs(60);
/// In a long outage, a pause grows to this fraction of it.
pub(crate) const OUTAGE_BACKOFF_DIVISOR: u32 = 32;
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// The longest pause at the start of an outage. It then grows with the outage, since a client may have thousands of releases.
const PAUSE_MAX: Duration = Duration::from_secs(1);
const OUTAGE_PAUSE_MAX: Duration = Duration::from_secs(30);
/// A record's pause does not grow, because it has to reach a store that returns before the next holder starts.
const RECORD_PAUSE_MAX: Duration = Duration::from_millis(500);
/// A history gets only a moment at an exit.
const HISTORY_PAUSE_MAX: Duration = Duration::from_millis(200);
/// The longest outage after which a backend still removes what it has left in the store.
const LEFTOVER_LIMIT: Duration = Duration::from_secs(300);

/// The retries of one request.
#[derive(Clone, Debug)]
pub struct Retry {
    pub(crate) limit: Duration,
    pause_max: Duration,
    outlasts_denials: bool,
    backoff: Backoff,
    began: Option<BootTime>,
    denied_since: Option<BootTime>,
}

impl Retry {
    /// Retries for `limit` after the first request, unless the store rejects it.
    pub(crate) fn new(limit: Duration) -> Self {
        Retry {
            limit,
            pause_max: OUTAGE_PAUSE_MAX,
            outlasts_denials: false,
            backoff: Backoff::new(PAUSE_MIN, PAUSE_MAX),
            began: None,
            denied_since: None,
        }
    }

    pub(crate) fn of(kind: WriteKind, limit: Duration) -> Self {
        match kind {
            WriteKind::Record => Retry { pause_max: RECORD_PAUSE_MAX, ..Retry::new(limit).through_denials() },
            WriteKind::Release => Retry::new(limit).through_denials(),
            WriteKind::History => Retry { pause_max: HISTORY_PAUSE_MAX, ..Retry::new(limit) },
            WriteKind::Cleanup | WriteKind::Replica => Retry::new(limit),
        }
    }

    /// For a queue entry or a node that an outage has left behind. It expires by itself, so no exit waits for its removal.
    pub fn of_leftover() -> Self {
        Retry::new(LEFTOVER_LIMIT)
    }

    /// Sleeps until a failed request is due again. Returns false after the limit, or if the watchdog has stopped.
    pub async fn pause(&mut self, context: &BackendContext, sent_at: BootTime) -> bool {
        let Some(next) = self.next(sent_at, context.now()) else { return false };
        context.sleep_until(next).await;
        context.now() >= next
    }

    /// For a caller whose permissions have worked: a denial is probably part of their replacement.
    pub(crate) fn through_denials(self) -> Self {
        Retry { outlasts_denials: true, ..self }
    }

    /// Whether a later request may succeed.
    pub(crate) fn is_temporary(&mut self, error: &BackendError, now: BootTime) -> bool {
        if !self.outlasts_denials || error.is_outage() {
            return self.outlasts_denials || error.is_retryable();
        }
        error.kind() == ErrorKind::PermissionDenied
            && now.since(*self.denied_since.get_or_insert(now)) < DENIAL_MAX
    }

    /// When to repeat a request that was sent at `sent_at` and has failed; none after the limit.
    pub(crate) fn next(&mut self, sent_at: BootTime, now: BootTime) -> Option<BootTime> {
        let outage = now.since(*self.began.get_or_insert(sent_at));
        self.backoff.longest = (outage / OUTAGE_BACKOFF_DIVISOR).max(PAUSE_MAX).min(self.pause_max);
        // Counted from the request, because one that timed out has paused enough.
        (outage < self.limit).then(|| sent_at + self.backoff.next_pause())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Effect;

    const MINUTE: Duration = Duration::from_secs(60);

    /// The times of the requests, if each fails at once with `kind`.
    fn requests(mut retry: Retry, kind: ErrorKind) -> Vec<Duration> {
        let (error, mut now) = (BackendError::new(kind, Effect::None, "test", "op", ""), BootTime::ZERO);
        let mut times = vec![Duration::ZERO];
        while let Some(next) = retry.is_temporary(&error, now).then(|| retry.next(now, now)).flatten() {
            now = next;
            times.push(now.since(BootTime::ZERO));
        }
        times
    }

    fn longest_pause(times: &[Duration], within: Duration) -> Duration {
        let pauses = times.windows(2).filter(|pair| pair[0] < within).map(|pair| pair[1] - pair[0]);
        pauses.max().expect("a retry")
    }

    #[test]
    fn a_release_is_prompt_through_a_failover_and_slows_down_in_a_long_outage() {
        let times = requests(Retry::of(WriteKind::Release, MINUTE * 60), ErrorKind::Unavailable);
        assert!(longest_pause(&times, MINUTE) < Duration::from_secs(2));
        assert!(times.len() < 300 && times[times.len() - 1] >= MINUTE * 60, "{}", times.len());
    }

    #[test]
    fn a_record_stays_prompt() {
        let times = requests(Retry::of(WriteKind::Record, MINUTE * 5), ErrorKind::Timeout);
        assert_eq!(longest_pause(&times, Duration::MAX), RECORD_PAUSE_MAX);
    }

    #[test]
    fn only_records_and_releases_outlast_denials_and_only_for_a_minute() {
        let last = |write, error| requests(Retry::of(write, MINUTE * 5), error).pop().expect("one").as_secs();
        for write in [WriteKind::Record, WriteKind::Release] {
            assert!((60..=62).contains(&last(write, ErrorKind::PermissionDenied)), "{write:?}");
            assert_eq!(last(write, ErrorKind::Corrupt), 0, "{write:?}");
        }
        assert_eq!(last(WriteKind::Cleanup, ErrorKind::PermissionDenied), 0);
    }
}
