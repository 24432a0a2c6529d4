//! A run inside a run of the same name, which would wait for a holder that cannot end before it does.

use std::time::{Duration, Instant};

use leasehold::{Error, HoldMode, Holder, Holders, Lease, LeaseClient, LeaseName, Lock};
use serde_json::json;

use super::Wrapper;
use crate::exit::Failure;

/// The pauses between tries for permits double within these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The holders of `name` that are runs around this one.
async fn held_by_ancestors(client: &LeaseClient, name: &LeaseName) -> Result<Holders, Failure> {
    let ancestors = crate::job_env::ancestors(name);
    let mut seen = crate::admin::holders(client, name).await?;
    seen.holders.retain(|holder| ancestors.contains(&holder.view.fingerprint));
    Ok(seen)
}

/// How many permits the semaphore's first waiter needs, if it has one.
async fn first_waiter_needs(client: &LeaseClient, name: &LeaseName) -> Result<Option<usize>, Failure> {
    let gate =
        LeaseName::new(format!("{}permit-gate/{name}", LeaseName::RESERVED)).map_err(Failure::usage)?;
    let gate = client.inspect(&gate).await?;
    Ok(gate.holder().map(|first| {
        let count = first.info.meta().find(|(key, _)| *key == "leasehold.permits");
        count.and_then(|(_, count)| count.parse().ok()).unwrap_or(1)
    }))
}

fn deadlock(name: &LeaseName, why: &str) -> Failure {
    Failure::usage(format_args!(
        "{name:?} {why}, so this run would wait forever; nothing was started. Use the lease that is held (LEASEHOLD_TOKEN), or another name"
    ))
}

impl Wrapper<'_> {
    /// Fails if the wait for `lock` could not end. Returns the lease if it took tries to find that out.
    pub(super) async fn refuse_deadlock(
        &self,
        client: &LeaseClient,
        lock: &Lock,
        wait: Duration,
    ) -> Result<Option<Lease>, Failure> {
        let (name, wanted) = (&self.args.name, &self.args.mode);
        if crate::job_env::ancestors(name).is_empty() {
            return Ok(None);
        }
        if let Some(limit) = wanted.limit {
            return self.poll_for_permits(client, lock, limit, wait).await;
        }
        let seen = held_by_ancestors(client, name).await?;
        let holds = |mode| seen.holders.iter().any(|holder| holder.mode == mode);
        let why = if holds(HoldMode::Exclusive) || (holds(HoldMode::Shared) && !wanted.shared) {
            "is held by the run that this command is part of"
        } else if holds(HoldMode::Shared) {
            match lock.try_acquire().await {
                Err(Error::Held { .. }) => {}
                tried => return tried.map(Some).map_err(|e| self.not_acquired(e)),
            }
            "admits no further reader while a writer waits for the run that this command is part of"
        } else {
            return Ok(None);
        };
        Err(deadlock(name, why))
    }

    /// Tries for permits without queueing, because a waiter ahead may need those of the runs around this one. None once
    /// those runs hold no permit, or `wait` is over.
    async fn poll_for_permits(
        &self,
        client: &LeaseClient,
        lock: &Lock,
        limit: u32,
        wait: Duration,
    ) -> Result<Option<Lease>, Failure> {
        let (name, began) = (&self.args.name, Instant::now());
        let (mut pause, mut has_warned) = (PAUSE_MIN, false);
        loop {
            let seen = held_by_ancestors(client, name).await?;
            let held: usize = seen.holders.iter().map(Holder::permits).sum();
            // Without a held permit, the acquire reports a request that the stored limit cannot meet.
            if held == 0 {
                return Ok(None);
            }
            let room = seen.limit.unwrap_or(limit as usize).saturating_sub(held);
            if self.args.permits.unwrap_or(1) as usize > room {
                return Err(deadlock(
                    name,
                    "has too few permits beside those of the runs that this command is part of",
                ));
            }
            let contention = match lock.try_acquire().await {
                Err(Error::Held { seen, .. }) => seen,
                tried => return tried.map(Some).map_err(|e| self.not_acquired(e)),
            };
            let needed = first_waiter_needs(client, name).await?;
            if needed.is_some_and(|needed| needed > room) {
                return Err(deadlock(
                    name,
                    "has a waiter that needs a permit of the runs that this command is part of",
                ));
            }
            if pause == PAUSE_MIN {
                self.reporter.waiting(name, &contention);
            }
            if needed.is_some() && !std::mem::replace(&mut has_warned, true) {
                let message = format!(
                    "a run around this one holds a permit of {name:?}, so all other waiters go first, also later ones. Limit the wait with --wait, or take all permits at once with --permits"
                );
                self.reporter.warn(
                    "warning",
                    json!({ "lease": name.as_str(), "message": message }),
                    &message,
                );
            }
            let left = wait.saturating_sub(began.elapsed());
            tokio::time::sleep(pause.min(left)).await;
            if left <= pause {
                return Ok(None);
            }
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }
}
