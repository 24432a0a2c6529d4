//! The kind of lock that a run takes: exclusive, shared, a permit, or once per period.

use leasehold::{Error, Lease, LeaseClient, Lock, Settings};

use super::Wrapper;
use crate::duration::show;
use crate::exit::{Exit, Failure};

impl Wrapper<'_> {
    pub(super) fn lock(&self, client: &LeaseClient, settings: &Settings) -> Lock {
        let lock = client.lock(&self.args.name).settings(settings.clone());
        match self.args.mode.limit {
            Some(limit) => lock.limit(limit),
            None if self.args.mode.shared => lock.shared(),
            None => lock,
        }
    }

    /// Ends the run with exit code 0 if its period is done. The first call fixes the period.
    pub(super) async fn skip_if_done(&self, client: &LeaseClient) -> Result<(), Failure> {
        let Some(length) = self.args.mode.once_per else { return Ok(()) };
        let period = self.period.get_or_init(|| client.lock(&self.args.name).once_per(length));
        match self.unless_interrupted(period.is_done()).await?.map_err(|e| self.not_acquired(e))? {
            false => Ok(()),
            true => Err(Failure::new(
                Exit::Ok,
                format_args!(
                    "{:?} has already succeeded in this period of {}; skipped",
                    self.args.name,
                    show(length)
                ),
            )),
        }
    }

    pub(super) async fn mark_done(&self, lease: &Lease) -> Result<(), Failure> {
        let Some(period) = self.period.get() else { return Ok(()) };
        period.mark_done(lease).await.map_err(|e: Error| {
            let message = "the command succeeded, but its period could not be recorded, so it may run again";
            Failure::new(Exit::Internal, format_args!("{message}: {e}"))
        })
    }
}
