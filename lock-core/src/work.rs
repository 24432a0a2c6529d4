//! Work under a lease: stopped in time, and never without the token.
//!
//! * A future is stopped by dropping it where it waits ([`Lease::run`]).
//! * Nobody can stop a thread. So blocking work takes the lease with it, and the name stays taken until the work has
//!   ended ([`Lease::run_blocking`]).
//! * A step that must not be cut off asks for the time that it needs, and gets the token for it
//!   ([`Lease::permit`]).

use std::fmt;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};

use crate::events;
use crate::{BootTime, Lease, LeaseName, LeaseOver, LeaseState, Token};

/// The lease was over before the work was.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum RunError<T> {
    /// The work was stopped where it waited.
    #[error("{0}")]
    Stopped(LeaseOver),
    /// The work came to its end, but only after the lease had: the resource may have seen a newer
    /// holder meanwhile.
    #[error("the work ended after its lease did: {over}")]
    Late {
        /// How the lease ended.
        over: LeaseOver,
        /// What the work gave, its own error included.
        output: T,
    },
}

impl<T> fmt::Debug for RunError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl<T> RunError<T> {
    /// How the lease ended.
    pub fn over(&self) -> &LeaseOver {
        match self {
            RunError::Stopped(over) | RunError::Late { over, .. } => over,
        }
    }
}

/// A step may be taken: the lease lasts for as long as was asked for. See [`Lease::permit`].
#[derive(Clone, Copy, Debug)]
pub struct Permit<'a> {
    lease: &'a Lease,
    until: BootTime,
}

impl Permit<'_> {
    /// The fencing token, for the resource.
    pub fn token(&self) -> Token {
        self.lease.token()
    }

    /// The name of the lease.
    pub fn name(&self) -> &LeaseName {
        self.lease.name()
    }

    /// What is left of the time that was asked for; zero when it or the lease is over.
    pub fn remaining(&self) -> Duration {
        match self.lease.valid_until() {
            Some(until) => self.until.min(until).since(self.lease.client.now()),
            None => Duration::ZERO,
        }
    }

    /// Whether the step may still go on.
    ///
    /// # Errors
    /// [`LeaseOver`]; its state is [`LeaseState::AtRisk`] when the lease is valid and the time that was asked for is
    /// over: ask for another permit.
    pub fn check(&self) -> Result<(), LeaseOver> {
        self.lease.check()?;
        if self.lease.client.now() < self.until || mutant!(PermitOutlivesItsTime) {
            return Ok(());
        }
        Err(LeaseOver {
            state: LeaseState::AtRisk { remaining: self.lease.remaining() },
            ..self.lease.over()
        })
    }
}

impl Lease {
    /// Whether at least `needed` is left, for a step that must not be cut off in the middle.
    ///
    /// # Errors
    /// [`LeaseOver`]; its state is [`LeaseState::AtRisk`] when the lease is valid but not for long
    /// enough: wait for a renewal, or stop.
    pub fn ensure(&self, needed: Duration) -> Result<(), LeaseOver> {
        self.check()?;
        match self.remaining() {
            left if left >= needed || mutant!(EnsureIgnoresNeed) => Ok(()),
            remaining => Err(LeaseOver { state: LeaseState::AtRisk { remaining }, ..self.over() }),
        }
    }

    /// Permits a step that takes `needed`, and hands out the token for it, so that neither the look at the lease nor
    /// the token is forgotten.
    ///
    /// ```
    /// # use leasehold_core::{LeaseClient, MemoryBackend, Settings, TryAcquire, Watchdog};
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let watchdog = Watchdog::start()?;
    /// # let client = LeaseClient::new(MemoryBackend::new(watchdog.context()), &watchdog);
    /// # fn write(_: &str, token: leasehold_core::Token) { assert!(token.get() > 0) }
    /// # let TryAcquire::Granted(lease) = client.try_acquire(&"n".parse()?, &Settings::new()).await? else { return Ok(()) };
    /// for part in ["a", "b"] {
    ///     let permit = lease.permit(Duration::from_secs(2))?;
    ///     write(part, permit.token());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Lease::ensure`].
    pub fn permit(&self, needed: Duration) -> Result<Permit<'_>, LeaseOver> {
        // Read before: the permit ends no later than what was looked at.
        let until = self.client.now() + needed;
        self.ensure(needed)?;
        Ok(Permit { lease: self, until })
    }

    /// Runs `work` while the lease is valid. When the lease is over first, or within
    /// [`Settings::stop_margin`](crate::Settings::stop_margin) of its end, `work` is dropped where it waits, and then
    /// the error returned.
    ///
    /// Dropping a future stops neither a blocking task that it started nor a request that is under
    /// way: that is what the token is for. So the name then stays taken for the
    /// [lock delay](crate::Settings::lock_delay), also when the lease is released while it is still valid.
    ///
    /// # Errors
    /// [`RunError`] when the lease was, or came to be, over before `work` ended. Work that ended late
    /// keeps its output.
    #[allow(clippy::future_not_send)] // Send whenever `work` is
    pub async fn run<F: Future>(&self, work: F) -> Result<F::Output, RunError<F::Output>> {
        self.check().map_err(RunError::Stopped)?;
        let work = pin!(work);
        if mutant!(RunIgnoresLoss) {
            return Ok(work.await);
        }
        match select(pin!(self.ending()), work).await {
            Either::Left((over, _)) => {
                // Within the margin the lease is valid, and a release of it would count as one in order.
                self.mark_cut_off();
                Err(RunError::Stopped(over))
            }
            // One poll may have taken long.
            Either::Right((output, _)) => match self.check() {
                Ok(()) => Ok(output),
                Err(over) => Err(RunError::Late { over, output }),
            },
        }
    }

    /// Tells that the work goes on, for a lease with [`Settings::progress_every`](crate::Settings::progress_every).
    /// Costs one reading of the clock; it revives nothing.
    pub fn report_progress(&self) {
        self.cell.progressed(self.client.now());
    }

    /// Runs blocking `work` on a thread of the runtime, and gives the lease back with what came of it.
    ///
    /// The lease goes with the work: it is renewed until the work has ended, also when this future is dropped, and
    /// then released. Nobody can stop a thread from outside: `work` looks at the lease between its steps
    /// ([`Lease::permit`], [`Lease::check`]). Work that goes on after the loss of its lease is reported as an event.
    ///
    /// # Errors
    /// [`RunError`], as of [`Lease::run`]; [`RunError::Stopped`] only when the lease was over before.
    ///
    /// # Panics
    /// With the panic of `work`, and outside a tokio runtime or in one that is shut down.
    pub async fn run_blocking<T: Send + 'static>(
        self,
        work: impl FnOnce(&Lease) -> T + Send + 'static,
    ) -> (Self, Result<T, RunError<T>>) {
        if let Err(over) = self.check() {
            return (self, Err(RunError::Stopped(over)));
        }
        let cell = crate::sync::Arc::clone(&self.cell);
        if mutant!(BlockingWorkFreesTheName) {
            let _ = self
                .client
                .0
                .backend
                .release(&crate::ReleaseRequest::new(cell.claim(), self.client.now()))
                .await;
        }
        let mut working = tokio::task::spawn_blocking(move || {
            let output = work(&self);
            (self, output)
        });
        let mut states = cell.states();
        // An error says that the lease is gone, and so the work.
        let lost = async { states.wait_for(LeaseState::is_loss).await.is_ok() };
        let first = match select(pin!(lost), &mut working).await {
            Either::Left((lost, _)) => Err(lost),
            Either::Right((ended, _)) => Ok(ended),
        };
        let ended = match first {
            Ok(ended) => ended,
            Err(lost) => {
                if lost {
                    events::work_goes_on(&cell);
                }
                working.await
            }
        };
        let (lease, output) = match ended {
            Ok(ended) => ended,
            // The panic is the caller's, as if the work had run here.
            Err(e) => {
                std::panic::resume_unwind(e.try_into_panic().unwrap_or_else(|e| Box::new(e.to_string())))
            }
        };
        let result = match lease.check() {
            Ok(()) => Ok(output),
            Err(over) => Err(RunError::Late { over, output }),
        };
        (lease, result)
    }

    /// Completes when work under the lease is to stop.
    pub(crate) async fn ending(&self) -> LeaseOver {
        if self.stop_margin.is_zero() {
            return self.lost().await;
        }
        let mut lost = pin!(self.lost());
        loop {
            if let Err(over) = self.check() {
                return over;
            }
            let (now, until) = (self.client.now(), self.cell.deadline().unwrap_or(BootTime::MAX));
            let stop_at = until.before(self.stop_margin);
            if now >= stop_at {
                let state = LeaseState::AtRisk { remaining: until.since(now) };
                return LeaseOver { state, ..self.over() };
            }
            // Renewals move it.
            let sleep = self.client.0.watchdog.sleep_until(stop_at);
            if let Either::Left((over, _)) = select(lost.as_mut(), sleep).await {
                return over;
            }
        }
    }
}
