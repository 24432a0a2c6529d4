//! When a pending write is sent again.

use std::time::Duration;

use crate::engine::acquire::{DENIAL_MAX, OUTAGE_BACKOFF_DIVISOR};
use crate::engine::events;
use crate::kit::backoff::Backoff;
use crate::types::pending::Ticket;
use crate::{BackendError, BootTime, Effect, ErrorKind, LeaseClient, LeaseName, WriteKind};

const PAUSE_MIN: Duration = Duration::from_millis(50);
/// The longest pause at the start of an outage. It then grows with the outage, since a client may have thousands of releases.
const PAUSE_MAX: Duration = Duration::from_secs(1);
const OUTAGE_PAUSE_MAX: Duration = Duration::from_secs(30);
/// A record's pause does not grow, because it has to reach a store that returns before the next holder starts.
const RECORD_PAUSE_MAX: Duration = Duration::from_millis(500);
/// A history gets only a moment at an exit.
const HISTORY_PAUSE_MAX: Duration = Duration::from_millis(200);
/// Between two warnings about the same request.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// The retries of one request.
#[derive(Clone, Debug)]
pub(crate) struct Retry {
    limit: Duration,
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

impl LeaseClient {
    /// Sends a request on `name` until it succeeds or `retry` gives up. `ticket` shows its last error meanwhile.
    pub(crate) async fn retrying<T: Send, F: Future<Output = Result<T, BackendError>> + Send>(
        &self,
        (op, name): (&'static str, &LeaseName),
        mut retry: Retry,
        ticket: Option<&Ticket>,
        request: impl Fn() -> F + Send,
    ) -> Result<T, BackendError> {
        self.refuse_inherited(op)?;
        // For a backend without timeouts of its own.
        let limit = retry.limit.saturating_add(self.0.operation_timeout);
        let (end, mut warned_at) = (self.now() + limit, None);
        loop {
            let (sent_at, answer) = (self.now(), request());
            let answer = self.by(end, answer).await;
            let answer = answer.unwrap_or_else(|| Err(self.timeout(op, Effect::Unknown, limit)));
            if let Some(ticket) = ticket {
                ticket.set_error(answer.as_ref().err());
            }
            let now = self.now();
            let Err(error) = answer else { return answer };
            let next = retry.is_temporary(&error, now).then(|| retry.next(sent_at, now)).flatten();
            let Some(next) = next else { return Err(error) };
            if warned_at.is_none_or(|at| now.since(at) >= WARN_EVERY) {
                warned_at = Some(now);
                events::no_answer(self.profile().name, name, &error, next.since(now));
            }
            self.0.watchdog.sleep_until(next).await;
        }
    }

    /// Lists the history as pending until the ticket is dropped. Public for `leasehold::history`.
    #[doc(hidden)]
    pub fn history_ticket(&self, name: &LeaseName) -> Option<Ticket> {
        let now = self.now();
        (!self.is_inherited()).then(|| self.0.pending.add(WriteKind::History, name, now, now))
    }

    /// Sends a record of the history until the store accepts or rejects it. Public for `leasehold::history`.
    ///
    /// # Errors
    /// The store's rejection.
    #[doc(hidden)]
    pub async fn write_history<T: Send, F: Future<Output = Result<T, BackendError>> + Send>(
        &self,
        ticket: &Ticket,
        request: impl Fn() -> F + Send,
    ) -> Result<T, BackendError> {
        let retry = Retry::of(WriteKind::History, Duration::MAX);
        self.retrying(("history", ticket.name()), retry, Some(ticket), request).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
