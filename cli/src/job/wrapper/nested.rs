//! A run inside a run of the same name, which would wait for a holder that cannot end before it does.

use std::time::Duration;

use leasehold::{Error, HoldMode, Holder, Holders, Lease, LeaseClient, LeaseName, Lock};
use tokio::sync::watch;

use super::Wrapper;
use crate::output::exit::{Exit, Failure};

/// How often at most a run that waits for permits checks that its wait can end.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The holders of `name` that are runs around this one.
async fn held_by_ancestors(client: &LeaseClient, name: &LeaseName) -> Result<Holders, Failure> {
    let ancestors = crate::context::job_env::ancestors(name);
    let mut seen = crate::context::admin::holders(client, name).await?;
    seen.holders.retain(|holder| ancestors.contains(&holder.view.fingerprint));
    Ok(seen)
}

fn deadlock(name: &LeaseName, why: &str) -> Failure {
    Failure::usage(format_args!(
        "{name:?} {why}, so this run would wait forever; nothing was started. Use the lease that is held (LEASEHOLD_TOKEN), or another name"
    ))
}

impl Wrapper<'_> {
    /// Fails if the wait for `lock` could not end. Returns the lease if it took a try to find that out.
    pub(super) async fn refuse_deadlock(
        &self,
        client: &LeaseClient,
        lock: &Lock,
    ) -> Result<Option<Lease>, Failure> {
        let (name, wanted) = (&self.args.name, &self.args.mode);
        if crate::context::job_env::ancestors(name).is_empty() {
            return Ok(None);
        }
        let seen = held_by_ancestors(client, name).await?;
        let holds = |mode| seen.holders.iter().any(|holder| holder.mode == mode);
        let why = if holds(HoldMode::Exclusive)
            || (holds(HoldMode::Shared) && !wanted.shared)
            || (holds(HoldMode::Permit) && wanted.limit.is_none())
        {
            "is held by the run that this command is part of"
        } else if wanted.limit.is_some() {
            return self.check_permits(client, 0).await.map(|_| None);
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

    /// Completes if the wait for permits turns out to be endless: any waiter ahead may need those of the runs around this one.
    /// `ahead` has the most that one of them needed at the last refusal.
    pub(super) async fn deadlock_in_queue(
        &self,
        client: &LeaseClient,
        mut ahead: watch::Receiver<u32>,
    ) -> Failure {
        let mut is_nested =
            self.args.mode.limit.is_some() && !crate::context::job_env::ancestors(&self.args.name).is_empty();
        while is_nested && ahead.changed().await.is_ok() {
            let needed = *ahead.borrow_and_update();
            match self.check_permits(client, needed).await {
                Ok(holds_permits) => is_nested = holds_permits,
                // The wait itself deals with an outage.
                Err(failure) if failure.ending != Exit::Usage.into() => {}
                Err(failure) => return failure,
            }
            tokio::time::sleep(CHECK_EVERY).await;
        }
        std::future::pending().await
    }

    /// Fails if this run, or a waiter for `ahead` permits before it, needs a permit of the runs around this one. Returns whether
    /// those hold any.
    async fn check_permits(&self, client: &LeaseClient, ahead: u32) -> Result<bool, Failure> {
        let name = &self.args.name;
        let seen = held_by_ancestors(client, name).await?;
        let held: usize = seen.holders.iter().map(Holder::permits).sum();
        let Some(limit) = seen.limit.filter(|_| held > 0) else { return Ok(false) };
        // A limit that an operator has lowered can rise again.
        let room = limit.max(self.args.mode.limit.unwrap_or(0) as usize).saturating_sub(held);
        if self.args.permits.unwrap_or(1) as usize > room {
            return Err(deadlock(
                name,
                "has too few permits beside those of the runs that this command is part of",
            ));
        }
        if ahead as usize > room {
            return Err(deadlock(
                name,
                "has a waiter that needs a permit of the runs that this command is part of",
            ));
        }
        Ok(true)
    }
}
