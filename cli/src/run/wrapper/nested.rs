//! A run inside a run of the same name, which would wait for a holder that cannot end before it does.

use leasehold::{Error, HoldMode, Lease, LeaseClient, Lock};

use super::Wrapper;
use crate::exit::Failure;

impl Wrapper<'_> {
    /// Fails if the wait for `lock` could not end. Returns the lease if it took a try to find that out.
    pub(super) async fn refuse_deadlock(
        &self,
        client: &LeaseClient,
        lock: &Lock,
    ) -> Result<Option<Lease>, Failure> {
        let (name, wanted) = (&self.args.name, &self.args.mode);
        let ancestors = crate::job_env::ancestors(name);
        if ancestors.is_empty() {
            return Ok(None);
        }
        let mut seen = crate::admin::holders(client, name).await?;
        seen.holders.retain(|holder| ancestors.contains(&holder.view.fingerprint));
        let holds = |mode| seen.holders.iter().any(|holder| holder.mode == mode);
        let why = if let Some(limit) = wanted.limit {
            let held: usize = seen.holders.iter().map(leasehold::Holder::permits).sum();
            // Without a held permit, the acquire reports a request that the stored limit cannot meet.
            if held == 0
                || held + self.args.permits.unwrap_or(1) as usize <= seen.limit.unwrap_or(limit as usize)
            {
                return Ok(None);
            }
            "has too few permits beside those of the runs that this command is part of"
        } else if holds(HoldMode::Exclusive) || (holds(HoldMode::Shared) && !wanted.shared) {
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
        Err(Failure::usage(format_args!(
            "{name:?} {why}, so this run would wait forever; nothing was started. Use the lease that is held (LEASEHOLD_TOKEN), or another name"
        )))
    }
}
