//! Work under a lease: stopped in time, and never without the token.
//!
//! * A future is stopped by dropping it where it waits ([`Lease::run`]).
//! * Nobody can stop a thread. So blocking work takes the lease with it, and the name stays taken until the work has
//!   ended ([`Lease::run_blocking`]).
//! * A step that must not be cut off asks for the time that it needs, and gets the token for it
//!   ([`Lease::permit`]).

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::slice;
use std::time::Duration;

use futures_util::future::{Either, select};

use crate::engine::{events, scope};
use crate::{BootTime, Lease, LeaseName, LeaseOver, LeaseState, Token};

/// The lease ended before the work did.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum RunError<T> {
    /// The work was cancelled at an await.
    #[error("{0}")]
    Stopped(LeaseOver),
    /// The work finished after the lease had ended, so the resource may have seen a newer holder in the
    /// meantime.
    #[error("the work ended after its lease did: {over}")]
    Late {
        /// How the lease ended.
        over: LeaseOver,
        /// The work's output, which may be its own error.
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

/// Proof that the lease is valid for the requested time. See [`Lease::permit`].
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

    /// The remainder of the requested time; zero if it has elapsed or the lease has ended.
    pub fn remaining(&self) -> Duration {
        match self.lease.valid_until() {
            Some(until) => self.until.min(until).since(self.lease.client.now()),
            None => Duration::ZERO,
        }
    }

    /// Checks that the step may continue.
    ///
    /// # Errors
    /// [`LeaseOver`]. Its state is [`LeaseState::AtRisk`] if the lease is valid but the requested time has
    /// elapsed; request another permit in that case.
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
    /// Checks that the lease is valid for at least `needed`, before a step that must not be interrupted.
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

    /// Checks that the lease is valid for a step that takes `needed`, and returns a permit with the token.
    /// Getting both from one call makes it hard to forget either.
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

    /// Runs `work` while the lease is valid. If the lease ends first, or comes within
    /// [`Settings::stop_margin`](crate::Settings::stop_margin) of its end, `work` is dropped at its current
    /// await, and then an error is returned.
    ///
    /// Dropping a future does not stop a blocking task that it started or a request in flight; the fencing
    /// token protects against those. The name therefore stays unavailable for the
    /// [lock delay](crate::Settings::lock_delay), even if the lease is released while it is still valid.
    ///
    /// # Errors
    /// [`RunError`] if the lease had already ended, or ended before `work` did. If the work finished late,
    /// the error contains its output.
    ///
    /// # Cancel safety
    /// If the future is dropped, the lease stays valid, and the lock delay applies when it ends.
    #[allow(clippy::future_not_send)] // Send whenever `work` is
    pub async fn run<F: Future>(&self, work: F) -> Result<F::Output, RunError<F::Output>> {
        self.check().map_err(RunError::Stopped)?;
        let work = pin!(work);
        if mutant!(RunIgnoresLoss) {
            return Ok(work.await);
        }
        match select(pin!(self.ending()), scope::poll(slice::from_ref(self), work)).await {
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

    /// Calls `work`, so that its panic or its nested acquire is noticed. For a caller that runs the work itself.
    pub fn in_scope<T>(&self, work: impl FnOnce() -> T) -> T {
        scope::call(slice::from_ref(self), work)
    }

    /// Reports that the work is making progress, for a lease with
    /// [`Settings::progress_every`](crate::Settings::progress_every). Costs one clock read. It does not
    /// revive a lease that has ended.
    pub fn report_progress(&self) {
        self.cell.progressed(self.client.now());
    }

    /// Runs blocking `work` on one of the runtime's threads, and returns the lease together with the result.
    ///
    /// The lease moves with the work: if this future is dropped, the lease is still renewed until the work
    /// ends, and is then released. A thread cannot be stopped from outside, so `work` must test the lease
    /// between steps ([`Lease::permit`], [`Lease::check`]). Work that continues after the lease is lost is
    /// reported as an event.
    ///
    /// # Errors
    /// [`RunError`], as for [`Lease::run`]. It is [`RunError::Stopped`] only if the lease had ended before
    /// the work started.
    ///
    /// # Panics
    /// A panic of `work` continues after the lease is released. Also panics outside a tokio runtime, or in one that is shut down.
    pub async fn run_blocking<T: Send + 'static>(
        self,
        work: impl FnOnce(&Lease) -> T + Send + 'static,
    ) -> (Self, Result<T, RunError<T>>) {
        if let Err(over) = self.check() {
            return (self, Err(RunError::Stopped(over)));
        }
        let cell = crate::types::sync::Arc::clone(&self.cell);
        if mutant!(BlockingWorkFreesTheName) {
            let _ = self
                .client
                .0
                .backend
                .release(&crate::ReleaseRequest::new(cell.claim(), self.client.now()))
                .await;
        }
        let mut working = tokio::task::spawn_blocking(move || {
            let output = catch_unwind(AssertUnwindSafe(|| self.in_scope(|| work(&self))));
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
            Ok((lease, Ok(output))) => (lease, output),
            // The panic is the caller's, as if the work had run here.
            Ok((lease, Err(panic))) => lease.release_and_resume(panic).await,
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
        if self.settings.stop_margin.is_zero() {
            return self.lost().await;
        }
        let mut lost = pin!(self.lost());
        loop {
            if let Err(over) = self.check() {
                return over;
            }
            let (now, until) = (self.client.now(), self.cell.deadline().unwrap_or(BootTime::MAX));
            let stop_at = until.before(self.settings.stop_margin);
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
