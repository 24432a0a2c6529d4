//! Leader election. The leader is the exclusive holder of the election's name, and a term is one lease.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{BoxStream, unfold};

use super::{Error, Lock, Options, run_and_release};
use crate::engine::events;
use crate::{AcquireError, HolderView, Lease, LeaseClient, LeaseName, LeaseOver, NameError, Settings};

/// Observers poll: a subscription would take a place in the store's queue, ahead of the candidates.
const OBSERVE_EVERY: Duration = Duration::from_millis(500);
/// By default, a leader's work stops this fraction of the TTL, or of a shorter `max_hold`, before its lease ends.
const STOP_MARGIN_DIVISOR: u32 = 10;

/// An election, as a candidate or an observer sees it. Each term's token is larger than those of all earlier terms.
#[derive(Clone, Debug)]
#[must_use = "an election does nothing until `run`, `campaign` or `observe` is called"]
pub struct Election {
    name: Result<LeaseName, NameError>,
    options: Options,
}

impl LeaseClient {
    /// The election of this name.
    pub fn election(&self, name: impl AsRef<str>) -> Election {
        Election { name: LeaseName::new(name), options: Options::new(self) }
    }
}

impl Election {
    option_methods!();

    /// Runs `work` while this client is the leader. When `work` returns, resigns and returns its output.
    ///
    /// If renewals fail, `work` is dropped a tenth of the TTL before the lease ends, or by the settings'
    /// [`stop_margin`](crate::Settings::stop_margin). The client then campaigns again, and calls `work` in its next term.
    ///
    /// # Errors
    /// As [`Election::campaign`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the leader resigns in the background.
    #[allow(clippy::future_not_send)] // Send whenever `work` is
    pub async fn run<T>(&self, work: impl AsyncFnOnce(&Lease) -> T + Clone) -> Result<T, Error> {
        loop {
            let lease = self.campaign().await?;
            let (name, token) = (lease.name().clone(), lease.token());
            let ran = run_and_release(lease, work.clone()).await;
            events::term_ended(self.options.client.profile().name, &name, token, ran.as_ref().err());
            match ran {
                Ok(output) => return Ok(output),
                Err(over) if mutant!(LeaderDoesNotReturn) => return Err(over.into()),
                Err(_) => {}
            }
        }
    }

    /// Resigns, and logs how the term ended. Public for `leasehold::blocking`.
    #[doc(hidden)]
    pub async fn end_term(&self, lease: Lease) -> Result<(), LeaseOver> {
        let (name, token) = (lease.name().clone(), lease.token());
        let ended = lease.complete().await;
        events::term_ended(self.options.client.profile().name, &name, token, ended.as_ref().err());
        ended
    }

    /// Waits until this client is the leader, also through outages of the store. The term lasts until
    /// [`Lease::resign`] is called, or the lease is dropped or lost.
    ///
    /// # Errors
    /// As [`Lock::acquire`].
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the candidate.
    pub async fn campaign(&self) -> Result<Lease, Error> {
        let mut options = self.options.clone();
        if options.settings.stop_margin.is_zero() && !mutant!(LeaderHasNoMargin) {
            let Settings { ttl, max_hold, .. } = options.settings;
            options.settings.stop_margin = ttl.min(max_hold.unwrap_or(ttl)) / STOP_MARGIN_DIVISOR;
        }
        let lock = Lock { name: self.name.clone(), options, is_shared: false, limit: None };
        loop {
            match lock.acquire().await {
                Err(Error::Acquire(AcquireError::GrantedTooLate { .. }))
                    if self.options.wait == Duration::MAX => {}
                elected => return elected,
            }
        }
    }

    /// The current leader's label and token; none between terms.
    ///
    /// # Errors
    /// [`Error::Name`] or [`Error::Backend`].
    pub async fn leader(&self) -> Result<Option<HolderView>, Error> {
        Ok(self.options.client.inspect(&self.name.clone()?).await?.holders.into_iter().next())
    }

    /// The current leader, and then each change. The store is polled twice a second, so a shorter term can be missed.
    ///
    /// The stream continues after an [outage](crate::BackendError::is_outage), and ends after any other error.
    pub fn observe(&self) -> BoxStream<'static, Result<Option<HolderView>, Error>> {
        let changes = unfold(Some((self.clone(), None, Duration::ZERO)), |state| async move {
            let (election, last, mut pause) = state?;
            loop {
                let client = &election.options.client;
                client.0.watchdog.sleep_until(client.now() + pause).await;
                pause = OBSERVE_EVERY;
                match election.leader().await {
                    Ok(leader) => {
                        let term = Some(leader.as_ref().map(|leader| leader.token));
                        if term != last {
                            return Some((Ok(leader), Some((election, term, pause))));
                        }
                    }
                    Err(error) => {
                        let is_retryable = matches!(&error, Error::Backend(error) if error.is_outage());
                        return Some((Err(error), is_retryable.then_some((election, last, pause))));
                    }
                }
            }
        });
        changes.boxed()
    }
}

impl Lease {
    /// Ends a leader's term, so that the next candidate is elected at once. The same as [`Lease::complete`].
    ///
    /// # Errors
    /// [`Error::Lost`] if the term had already ended.
    pub async fn resign(self) -> Result<(), Error> {
        Ok(self.complete().await?)
    }
}
