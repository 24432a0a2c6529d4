//! Leader election. The leader is the exclusive holder of the election's name, and a term is one lease.

use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{Either, select};
use futures_util::stream::{BoxStream, unfold};

use crate::engine::events;
use crate::kit::watch::Watch;
use crate::recipes::lock::{Error, Lock, Options, run_and_release};
use crate::{
    AcquireError, CancellationToken, HolderView, Inspection, Lease, LeaseClient, LeaseName, LeaseOver,
    NameError, Settings,
};

/// How long a lost notification can delay an observer.
const OBSERVE_REFRESH: Duration = Duration::from_secs(2);
/// The pause of an observer after an outage.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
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
    /// As [`Lock::run`]. [`Election::run_until`] stops without dropping the work.
    #[allow(clippy::future_not_send)] // Send whenever `work` is
    pub async fn run<T>(&self, work: impl AsyncFnOnce(&Lease) -> T + Clone) -> Result<T, Error> {
        loop {
            if let Ok(output) = self.term(self.campaign().await?, work.clone()).await? {
                return Ok(output);
            }
        }
    }

    /// As [`Election::run`], for work that is not `Clone`, or that keeps mutable state from term to term.
    ///
    /// The compiler rejects work that borrows its state inside `tokio::spawn` ("not general enough"). Move the state into
    /// the closure, or use [`Election::run_with`].
    ///
    /// # Errors
    /// As [`Election::campaign`].
    ///
    /// # Cancel safety
    /// As [`Election::run`].
    #[allow(clippy::future_not_send)] // Send whenever `work` is
    pub async fn run_mut<T>(&self, mut work: impl AsyncFnMut(&Lease) -> T) -> Result<T, Error> {
        loop {
            if let Ok(output) = self.term(self.campaign().await?, &mut work).await? {
                return Ok(output);
            }
        }
    }

    /// As [`Election::run`], and lends `state` to the work of each term.
    ///
    /// # Errors
    /// As [`Election::campaign`].
    ///
    /// # Cancel safety
    /// As [`Election::run`].
    #[allow(clippy::future_not_send)] // Send whenever `work` and `state` are
    pub async fn run_with<S: ?Sized, T>(
        &self,
        state: &mut S,
        work: impl AsyncFnOnce(&Lease, &mut S) -> T + Clone,
    ) -> Result<T, Error> {
        let output = self.run_with_until(&CancellationToken::new(), state, work).await?;
        Ok(output.unwrap_or_else(|| unreachable!("nothing cancels the token")))
    }

    /// As [`Election::run`], with a graceful stop. Once `stop` is cancelled, a standby withdraws and returns `None`. A leader
    /// keeps its lease until `work` returns, and then resigns, so `work` must watch `stop` too.
    ///
    /// # Errors
    /// As [`Election::campaign`]; [`Error::Lost`] if the term ends after the stop, but before `work` does.
    ///
    /// # Cancel safety
    /// As [`Lock::run`].
    #[allow(clippy::future_not_send)] // Send whenever `work` is
    pub async fn run_until<T>(
        &self,
        stop: &CancellationToken,
        work: impl AsyncFnOnce(&Lease) -> T + Clone,
    ) -> Result<Option<T>, Error> {
        while let Some(lease) = self.campaign_until(stop).await? {
            match self.term(lease, work.clone()).await? {
                Err(_) if !stop.is_cancelled() => {}
                ended => return Ok(Some(ended?)),
            }
        }
        Ok(None)
    }

    /// As [`Election::run_until`], and lends `state` to the work of each term.
    ///
    /// # Errors
    /// As [`Election::run_until`].
    ///
    /// # Cancel safety
    /// As [`Lock::run`].
    #[allow(clippy::future_not_send)] // Send whenever `work` and `state` are
    pub async fn run_with_until<S: ?Sized, T>(
        &self,
        stop: &CancellationToken,
        state: &mut S,
        work: impl AsyncFnOnce(&Lease, &mut S) -> T + Clone,
    ) -> Result<Option<T>, Error> {
        while let Some(lease) = self.campaign_until(stop).await? {
            let work = work.clone();
            match self.term(lease, async |lease| work(lease, state).await).await? {
                Err(_) if !stop.is_cancelled() => {}
                ended => return Ok(Some(ended?)),
            }
        }
        Ok(None)
    }

    /// Runs `work` for one term. The inner error says that the term ended first.
    #[allow(clippy::future_not_send)] // Send whenever `work` is
    async fn term<T>(
        &self,
        lease: Lease,
        work: impl AsyncFnOnce(&Lease) -> T,
    ) -> Result<Result<T, LeaseOver>, Error> {
        let (name, token) = (lease.name().clone(), lease.token());
        let ran = run_and_release(lease, work).await;
        events::term_ended(self.options.client.profile().name, &name, token, ran.as_ref().err());
        match ran {
            Err(over) if mutant!(LeaderDoesNotReturn) => Err(over.into()),
            ran => Ok(ran),
        }
    }

    /// Resigns, and logs how the term ended.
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
        // A former leader's permissions have worked, so it outlasts their replacement as standbys do.
        options.has_held = self.name.as_ref().is_ok_and(|name| options.client.0.token_marks.knows(name));
        let lock = Lock::exclusive(self.name.clone(), options);
        loop {
            match lock.acquire().await {
                Err(Error::Acquire(AcquireError::GrantedTooLate { .. }))
                    if self.options.wait == Duration::MAX => {}
                elected => return elected,
            }
        }
    }

    /// As [`Election::campaign`], but withdraws and returns `None` once `stop` is cancelled.
    ///
    /// # Errors
    /// As [`Election::campaign`].
    ///
    /// # Cancel safety
    /// As [`Election::campaign`].
    pub async fn campaign_until(&self, stop: &CancellationToken) -> Result<Option<Lease>, Error> {
        // The stop is polled first, so that it wins against a grant.
        match select(pin!(stop.cancelled()), pin!(self.campaign())).await {
            Either::Left(_) => Ok(None),
            Either::Right((elected, _)) => elected.map(Some),
        }
    }

    /// The current leader's label and token; none between terms.
    ///
    /// # Errors
    /// [`Error::Name`] or [`Error::Backend`].
    pub async fn leader(&self) -> Result<Option<HolderView>, Error> {
        Ok(self.options.client.inspect(&self.name.clone()?).await?.holders.into_iter().next())
    }

    /// The current leader, and then each change. A very short term can be missed.
    ///
    /// A store with [notifications](crate::Observe) reports the end of a term at once. Other stores are polled about four
    /// times a second, and so is every store while there is no leader. The stream continues after an
    /// [outage](crate::BackendError::is_outage), and ends after any other error.
    pub fn observe(&self) -> BoxStream<'static, Result<Option<HolderView>, Error>> {
        let observer = Observer { election: self.clone(), watch: None, seen: None, has_failed: false };
        let changes = unfold(Some(observer), |observer| async move {
            let mut observer = observer?;
            let change = observer.next().await;
            observer.has_failed = matches!(&change, Err(Error::Backend(error)) if error.is_outage());
            let goes_on = change.is_ok() || observer.has_failed;
            Some((change, goes_on.then_some(observer)))
        });
        changes.boxed()
    }
}

struct Observer {
    election: Election,
    watch: Option<Watch>,
    /// The last state that was read.
    seen: Option<Inspection>,
    has_failed: bool,
}

impl Observer {
    /// Waits for a term other than the last one that was reported.
    async fn next(&mut self) -> Result<Option<HolderView>, Error> {
        let (client, name) = (&self.election.options.client, self.election.name.clone()?);
        let term = |seen: &Inspection| seen.holder().map(|leader| leader.token);
        if self.has_failed {
            client.0.watchdog.sleep_until(client.now() + RETRY_PAUSE).await;
        }
        let mut watch = match (self.watch.take(), &self.seen) {
            (Some(watch), Some(seen)) => Self::wait(watch, seen).await,
            _ => client.watch(vec![name.clone()]).await?,
        };
        loop {
            let seen = client.bounded_many(1, watch.inspect()).await?.pop();
            let seen = seen.unwrap_or_else(|| Inspection::free(name.clone()));
            if self.seen.as_ref().map(term) != Some(term(&seen)) {
                watch.reset_backoff();
                self.watch = Some(watch);
                return Ok(self.seen.insert(seen).holder().cloned());
            }
            watch = Self::wait(watch, &seen).await;
        }
    }

    async fn wait(mut watch: Watch, seen: &Inspection) -> Watch {
        let expiry =
            seen.free_in.map_or(OBSERVE_REFRESH, |left| left.saturating_add(Duration::from_millis(1)));
        match seen.holder() {
            Some(_) => watch.changed(expiry.min(OBSERVE_REFRESH)).await,
            // No store announces a grant.
            None => watch.pause(OBSERVE_REFRESH).await,
        }
        watch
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
