//! How `run` and `step` wait through an outage of their store.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use leasehold::{Backoff, LeaseClient, PendingWrite};
use serde_json::json;

use crate::output::exit::{Exit, Failure};
use crate::output::report::{Reporter, Weight};

/// How long a command that has no limit of its own outlasts an outage. A stock failover takes up to 40 s.
const OUTAGE_MAX: Duration = Duration::from_secs(300);
/// How long a denial or a replica counts as part of a failover. After that it is reported as the mistake that it probably is.
const DOUBT_MAX: Duration = Duration::from_secs(60);
const PAUSE_MIN: Duration = Duration::from_millis(500);
/// The pause stays short during a failover, and then grows with the outage. It grows at once while the server is full.
const FAILOVER_PAUSE_MAX: Duration = Duration::from_secs(1);
const PAUSE_DIVISOR: u32 = 32;
const PAUSE_MAX: Duration = Duration::from_secs(8);
/// After this time, a wait for a write says what it is waiting for.
const REPORT_AFTER: Duration = Duration::from_secs(3);

/// One outage, from its first failure.
pub(crate) struct Outage {
    pub(crate) began: Instant,
    /// Its first denial, or its first response from a replica.
    doubted: OnceLock<Instant>,
    backoff: Backoff,
}

impl Outage {
    pub(crate) fn new() -> Self {
        Outage {
            began: Instant::now(),
            doubted: OnceLock::new(),
            backoff: Backoff::new(PAUSE_MIN, PAUSE_MAX),
        }
    }

    /// Whether `failure` may be a failover that is worth waiting for, for a command without a limit of its own.
    pub(crate) fn is_outlasted(&self, failure: &Failure) -> bool {
        failure.is_outage && self.began.elapsed() < OUTAGE_MAX
    }

    /// Whether the address may lead to a primary that has just been demoted.
    pub(crate) fn may_be_demotion(&self, failure: &Failure) -> bool {
        failure.is_replica && self.is_in_doubt()
    }

    /// Whether permissions that have worked may be in the middle of their replacement.
    pub(crate) fn may_be_rotation(&self, failure: &Failure) -> bool {
        failure.ending == Exit::Permission.into() && self.is_in_doubt()
    }

    fn is_in_doubt(&self) -> bool {
        self.doubted.get_or_init(Instant::now).elapsed() < DOUBT_MAX
    }

    /// Whether it has not paused yet.
    pub(crate) fn is_new(&self) -> bool {
        self.backoff.pause() == PAUSE_MIN
    }

    /// The pause after a try that began at `tried`.
    pub(crate) fn next_pause(&mut self, failure: &Failure, tried: Instant) -> Duration {
        if failure.is_connection_limit {
            self.backoff.longest = PAUSE_MAX;
            return self.backoff.next_jittered();
        }
        self.backoff.longest = (self.began.elapsed() / PAUSE_DIVISOR).clamp(FAILOVER_PAUSE_MAX, PAUSE_MAX);
        // A try that has timed out has paused enough.
        self.backoff.next_jittered().saturating_sub(tried.elapsed())
    }
}

/// The records and releases that are pending. An exit waits for no others.
pub(crate) fn awaited(client: &LeaseClient) -> impl Iterator<Item = PendingWrite> {
    client.pending_writes().into_iter().filter(|write| write.kind.delays_exit())
}

/// The output of `waiting`. If that takes a while, it says which write it is waiting for.
pub(crate) async fn reporting<F: Future>(client: &LeaseClient, reporter: Reporter, waiting: F) -> F::Output {
    let report = async {
        let write = loop {
            let waited = match awaited(client).next() {
                Some(oldest) if oldest.waited >= REPORT_AFTER => break oldest,
                oldest => oldest.map_or(Duration::ZERO, |write| write.waited),
            };
            tokio::time::sleep(REPORT_AFTER - waited).await;
        };
        let error = write.error.as_ref().map(ToString::to_string);
        let fields = json!({ "lease": write.name.as_str(), "write": write.kind.word(), "error": error });
        reporter.say(Weight::Warning, "pending", fields, format_args!("waiting for {write}"));
        std::future::pending().await
    };
    tokio::select! {
        biased;
        output = waiting => output,
        never = report => never,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_and_a_denial_count_as_mistakes_after_a_minute() {
        let (mut replica, denial) = (Failure::config("a replica"), Failure::new(Exit::Permission, "denied"));
        replica.is_replica = true;
        for (seconds, is_waited_out) in [(40, true), (60, false)] {
            let doubted = OnceLock::from(Instant::now() - Duration::from_secs(seconds));
            let outage = Outage { doubted, ..Outage::new() };
            assert_eq!(
                [outage.may_be_demotion(&replica), outage.may_be_rotation(&denial)],
                [is_waited_out; 2]
            );
        }
    }
}
