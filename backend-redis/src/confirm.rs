//! Decides whether a write to a primary that Sentinels watch may be reported. `DESIGN.md` has the safety argument.

use std::time::Duration;

use leasehold_backend_common::call::Call;
use leasehold_core::{BackendError, BootTime};
use redis::Value;

use crate::conn::replicas::Replication;
use crate::conn::reports::Reports;
use crate::conn::sentinel::Sentinels;
use crate::conn::server::Watched;
use crate::conn::wire::Wire;
use crate::core::{Store, code};
use crate::error::{Does, unconfirmed};

/// How long after a promotion all connected Sentinels know of it: its leader polls the replica every second, and
/// announces the result at once and then every two seconds.
const ANNOUNCED_WITHIN: Duration = Duration::from_secs(3);
/// How long a write waits for the Sentinels alone before it also turns to the replicas.
const PATIENCE: Duration = Duration::from_millis(250);
/// Between two checks of a write that is not confirmed yet.
const PAUSE: Duration = Duration::from_millis(50);

/// Why a write is not confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Obstacle {
    Replaced,
    Failover,
    NoMajority,
    /// Passes by itself within [`ANNOUNCED_WITHIN`], unless a replica keeps lagging.
    Missing,
}

impl Obstacle {
    fn message(self) -> &'static str {
        match self {
            Obstacle::Replaced => {
                "the Sentinels have replaced the primary, and the new one may lack this write. Try again"
            }
            Obstacle::Failover => {
                "the Sentinels are promoting a replica that may lack this write. Try again. If this lasts, a replica is unreachable: restore it, or wait for the Sentinels' failover-timeout"
            }
            Obstacle::NoMajority => {
                "most Sentinels do not respond and a replica lacks this write, so it may have been promoted. Restore the Sentinels or the replica"
            }
            Obstacle::Missing => {
                "one of the Sentinels does not respond and a replica lacks this write, so it may have been promoted. Try again in a few seconds. If this lasts, the replica lags or INFO is disabled: restore the Sentinel"
            }
        }
    }
}

/// Whether the replicas show that no promotion preceded the write. `reports` are those of `latest` that were requested
/// after it. `missing_since` is when the last replica that lacks it stopped following.
fn judge(
    reports: &Reports,
    latest: &Reports,
    used: &Watched,
    known: u32,
    holders: &[&str],
    missing_since: BootTime,
) -> Result<(), Obstacle> {
    if latest.replace(used) {
        return Err(Obstacle::Replaced);
    }
    if holders.len() >= known as usize {
        return Ok(());
    }
    if !reports.has_witnesses(used, BootTime::ZERO) {
        return Err(Obstacle::NoMajority);
    }
    // Only the leader of a failover knows which replica it has selected.
    let is_replacing = latest.is_replacing(used);
    if reports.can_promote_only(holders) && is_replacing == reports.is_replacing(used) {
        return Ok(());
    }
    if is_replacing {
        return Err(Obstacle::Failover);
    }
    reports.has_witnesses(used, missing_since + ANNOUNCED_WITHIN).then_some(()).ok_or(Obstacle::Missing)
}

/// What has to be confirmed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Subject {
    /// The last write of the connection.
    Write,
    /// Nothing yet: the check only starts to time the replicas that are missing.
    Rehearsal,
}

impl Store {
    /// Fails if a replica that lacks the last write of this connection may have been promoted.
    pub(crate) async fn confirmed(
        &self,
        call: Call<'_>,
        sentinels: &Sentinels,
        wire: &Wire,
        answer: &Value,
    ) -> Result<(), BackendError> {
        let checked = self.check(call, sentinels, wire, Subject::Write).await;
        checked.map_err(|obstacle| unconfirmed(call.op(), obstacle.message(), answer))
    }

    /// Waits out [`ANNOUNCED_WITHIN`] if the first write would have to: that is longer than a call may take.
    pub(crate) async fn rehearse_confirmation(&self, op: &'static str, wire: &Wire) {
        if let Some(sentinels) = self.conn.sentinels.as_ref().filter(|_| !wire.server.hides_info) {
            let call = self.call_until(op, self.now() + ANNOUNCED_WITHIN + PATIENCE * 2);
            // Reads need no confirmation, and a write reports what is wrong.
            let _ = self.check(call, sentinels, wire, Subject::Rehearsal).await;
        }
    }

    async fn check(
        &self,
        call: Call<'_>,
        sentinels: &Sentinels,
        wire: &Wire,
        subject: Subject,
    ) -> Result<(), Obstacle> {
        // Less than the sixth of a ttl after which the core abandons a renewal.
        let patience = PATIENCE.min(call.first_deadline().since(self.now()) / 8);
        let round = sentinels.ask(patience, &self.context).await;
        let (mut written, mut has_prompted) = (None, subject == Subject::Rehearsal);
        let mut obstacle = Obstacle::Missing;
        loop {
            let latest = sentinels.latest();
            if latest.replace(&wire.watched) {
                self.leave_replaced(&latest);
                return Err(Obstacle::Replaced);
            }
            if sentinels.since(&round).all_agree(&wire.watched) {
                return Ok(());
            }
            let info = redis::cmd("INFO").arg("replication").take();
            let seen = match self.exchange(call, Does::Read, wire, &info, "").await {
                Ok(info) => Replication::read(info),
                // Without INFO no replica is known to have the write.
                Err(_) if wire.server.hides_info && wire.is_open() => Some(Replication::default()),
                Err(_) => return Err(obstacle),
            };
            let seen = seen.ok_or(Obstacle::Replaced)?;
            let offset = (subject == Subject::Write).then(|| *written.get_or_insert(seen.offset));
            let missing_since = match wire.server.hides_info {
                // Any replica may have followed until just now.
                true => self.now(),
                false => sentinels.missing_since(&wire.watched, &seen, offset, self.now()),
            };
            let reports = sentinels.since(&round);
            let known = latest.replicas().max(wire.watched.replicas).max(seen.connected());
            obstacle = match judge(
                &reports,
                &sentinels.latest(),
                &wire.watched,
                known,
                &seen.holders(offset),
                missing_since,
            ) {
                Ok(()) => return Ok(()),
                Err(obstacle) => obstacle,
            };
            if !std::mem::replace(&mut has_prompted, true) && seen.connected() > 0 {
                self.prompt_replicas(call, sentinels, wire).await;
                continue;
            }
            let next = self.now() + PAUSE;
            if next + patience >= call.first_deadline()
                || (subject == Subject::Rehearsal && obstacle != Obstacle::Missing)
            {
                return Err(obstacle);
            }
            sentinels.ask_for_replicas();
            self.context.sleep_until(next).await;
            // Sleeps end at once when the watchdog has stopped.
            if self.now() < next {
                return Err(obstacle);
            }
        }
    }

    /// Makes the replicas acknowledge now. Without the right to `WAIT` they do so within a second.
    async fn prompt_replicas(&self, call: Call<'_>, sentinels: &Sentinels, wire: &Wire) {
        if sentinels.may_wait() {
            // The server asks all replicas. Waiting for one, briefly, keeps the connection free for other calls.
            let wait = redis::cmd("WAIT").arg(1).arg(1).take();
            let answer = self.exchange(call, Does::Read, wire, &wait, "").await;
            if answer.is_err_and(|error| code(&error) == Some("NOPERM")) {
                sentinels.forbid_wait();
            }
        }
    }
}
