//! Exclusive acquisition. It costs nothing extra unless readers hold the name.

use std::pin::pin;

use futures_util::future::{Either, select};
use tokio::sync::Notify;

use super::group::Group;
use super::names::Names;
use super::{Error, Waiting, shared};
use crate::{AcquireError, Contention, Lease, LeaseClient, LeaseName, Settings, TryAcquire, Wait};

pub(super) async fn acquire(
    client: &LeaseClient,
    waiting: &mut Waiting<'_>,
    name: &LeaseName,
) -> Result<Lease, Error> {
    let settings = waiting.settings;
    let seen = if waiting.is_try() {
        match client.try_acquire(name, settings).await? {
            TryAcquire::Granted(lease) => return Ok(lease),
            TryAcquire::Held(seen) => Contention { is_own: client.holds(name), ..seen },
        }
    } else {
        match client.acquire_exclusive(name, settings, waiting.left(), |seen| waiting.observe(seen)).await {
            Err(AcquireError::TimedOut { seen, .. }) => *seen,
            acquired => return Ok(acquired?),
        }
    };
    Err(waiting.held(name, seen))
}

impl LeaseClient {
    /// Waits for `name`. If readers hold it, also takes their gate, so that no more of them join.
    pub(crate) async fn acquire_exclusive(
        &self,
        name: &LeaseName,
        settings: &Settings,
        wait: Wait,
        mut observe: impl FnMut(&Contention) + Send,
    ) -> Result<Lease, AcquireError> {
        let (saw_readers, mut gate) = (Notify::new(), None);
        let mut met_readers = false;
        let mut acquired = {
            let acquiring = pin!(self.acquire_ungated(name, settings, wait, |seen| {
                if Group::of(seen.holder.as_ref()).is_some() && !mutant!(WriterStarves) {
                    met_readers = true;
                    saw_readers.notify_one();
                }
                observe(seen);
            }));
            let blocking = pin!(async {
                loop {
                    saw_readers.notified().await;
                    if gate.as_ref().is_some_and(|gate: &Lease| gate.check().is_ok()) {
                        continue;
                    }
                    let Ok(names) = Names::new(name) else { continue };
                    let (name, settings) = (shared::gate(&names), shared::blocking_readers(self, settings));
                    gate = None;
                    // The gate only provides fairness. After an error, the next refusal tries again.
                    gate = Box::pin(self.acquire_ungated(&name, &settings, Wait::Forever, |_| {})).await.ok();
                }
            });
            match select(acquiring, blocking).await {
                Either::Left((acquired, _)) => acquired,
                Either::Right((never, _)) => never,
            }
        };
        if met_readers {
            // Only a refusal closes the gate, so the next acquire must not wait before its first attempt.
            self.forget_wait(name);
        }
        if let Some(gate) = gate {
            Box::pin(gate.release_unused()).await;
        }
        if let Err(AcquireError::TimedOut { seen, .. }) = &mut acquired {
            seen.is_own = self.holds(name);
        }
        acquired
    }

    fn holds(&self, name: &LeaseName) -> bool {
        self.0.watchdog.shared().holds(self.0.group, name)
    }
}
