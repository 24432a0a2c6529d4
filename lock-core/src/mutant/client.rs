//! The holder's side: a client that misunderstands its store, or tells it something else than it should.
//!
//! A client with a defect is a healthy one behind a wrapper that changes what it asks and what it is told.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use tokio::runtime::Handle;

use super::{Mutant, planted};
use crate::{
    AcquireRequest, Attempt, BackendError, BootTime, Contention, Declared, Effect, ErrorKind, Expiry, Facets,
    Inspection, LeaseBackend, LeaseName, LostCause, OwnerId, Profile, ReleaseRequest, Released, RenewAnswer,
    Renewal, Settings, TtlChange, Waiter,
};

/// The settings as a client with a defect reads them.
pub(crate) fn misread(settings: &Settings) -> Settings {
    let mut settings = settings.clone();
    match planted() {
        Some(Mutant::MaxHoldIgnored) => settings.max_hold = None,
        Some(Mutant::BusinessDeadlineIgnored) => settings.deadline = None,
        Some(Mutant::MinHoldIgnored) => settings.min_hold = Duration::ZERO,
        Some(Mutant::ProgressIgnored) => settings.progress_every = None,
        Some(Mutant::OverrunUntold) => settings.on_overrun = None,
        Some(Mutant::StopMarginIgnored) => settings.stop_margin = Duration::ZERO,
        Some(Mutant::LockDelayForgotten) => settings.lock_delay = Duration::ZERO,
        Some(Mutant::FixedIsRenewed) => settings.auto_renew = true,
        _ => {}
    }
    settings
}

/// The store, and the time limit of one call, as a client with a defect has them.
pub(crate) fn misled(store: Arc<dyn LeaseBackend>, timeout: Duration) -> (Arc<dyn LeaseBackend>, Duration) {
    let mut profile = store.profile().clone();
    match planted() {
        Some(Mutant::BatchMaxIgnored) => profile.batch_max = usize::MAX,
        Some(Mutant::MinHoldNotRefused) => profile.keep_for = Declared::Yes,
        Some(Mutant::LockDelayNotRefused) => profile.expiry = Expiry::Ttl,
        Some(Mutant::FixedTtlIsChanged) => profile.ttl_change = TtlChange::InPlace,
        _ => {}
    }
    let ten_years = Settings::HOLD_MAX;
    let is_unbounded = planted() == Some(Mutant::OperationsUnbounded);
    let timeout = if is_unbounded { ten_years } else { timeout };
    let home = Handle::try_current().ok();
    (Arc::new(Misled { store, profile, home, known: Mutex::default() }), timeout)
}

#[derive(Debug)]
struct Misled {
    store: Arc<dyn LeaseBackend>,
    profile: Profile,
    /// The runtime that the client was made on.
    home: Option<Handle>,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    /// The ttl that each owner asked for at first.
    ttl: HashMap<OwnerId, Duration>,
    /// Owners whose attempt was taken back once.
    taken_back: HashSet<OwnerId>,
    /// To which owner each name was granted last.
    newest: HashMap<LeaseName, OwnerId>,
}

impl Misled {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a release never reaches the store.
    fn is_forgotten(&self, request: &ReleaseRequest) -> bool {
        // Releases that nobody waits for come from there, and of an attempt nobody knows the token.
        let in_background = std::thread::current().name() == Some("leasehold-io");
        let of_attempt = request.claim.token.is_none();
        match planted() {
            Some(Mutant::AbandonedNotCleaned) => in_background && of_attempt,
            Some(Mutant::DropReleasesNothing | Mutant::DroppedReleaseForgotten) => {
                in_background && !of_attempt
            }
            Some(Mutant::LateGrantNotReleased) => {
                in_background && of_attempt && !self.known().taken_back.insert(request.claim.owner)
            }
            _ => false,
        }
    }
}

/// The same error as something else than it is.
fn mistaken(error: BackendError) -> BackendError {
    let (kind, effect) = match planted() {
        Some(Mutant::UnknownTakenForFailure) => (error.kind(), Effect::None),
        Some(Mutant::OutageEndsTheWait) if error.op() == "acquire" => (ErrorKind::Corrupt, error.effect()),
        Some(Mutant::ReleaseNotRetried) => (ErrorKind::ConfigInvalid, error.effect()),
        _ => return error,
    };
    BackendError::new(kind, effect, error.backend(), error.op(), error.message())
}

#[async_trait]
impl LeaseBackend for Misled {
    fn profile(&self) -> &Profile {
        &self.profile
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        if planted() == Some(Mutant::ReaderLooksFirst) && request.mode == crate::Mode::Shared {
            self.store.inspect(&request.name).await?;
        }
        let mut attempt = self.store.acquire(request).await.map_err(mistaken)?;
        if let Attempt::Granted(grant) = &mut attempt {
            match planted() {
                // The client takes the moment of the reply instead of a later one.
                Some(Mutant::DeadlineFromReply) => grant.anchor = BootTime::MAX,
                Some(Mutant::RivalIsNeverSeen) => grant.is_unrivalled = true,
                Some(Mutant::SetTtlIgnored) => _ = self.known().ttl.insert(request.owner, request.store_ttl),
                Some(Mutant::CleanUpEndsNewerGrant) => {
                    self.known().newest.insert(request.name.clone(), request.owner);
                }
                _ => {}
            }
        }
        Ok(attempt)
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        let mut asked = renewals.to_vec();
        if let (Some(Mutant::RenewsOnTheUsersRuntime), Some(home)) = (planted(), &self.home) {
            let store = Arc::clone(&self.store);
            // No answers when it has ended.
            return home.spawn(async move { store.renew(&asked).await }).await.unwrap_or_default();
        }
        match planted() {
            Some(Mutant::WatchdogNeverRenews) => return std::future::pending().await,
            Some(Mutant::RenewalBurst) => {
                for _ in 0..2 {
                    self.store.renew(renewals).await;
                }
            }
            Some(Mutant::SetTtlIgnored) => {
                let known = self.known();
                for renewal in &mut asked {
                    renewal.store_ttl = *known.ttl.get(&renewal.claim.owner).unwrap_or(&renewal.store_ttl);
                }
            }
            _ => {}
        }
        let mut answers = self.store.renew(&asked).await;
        for (answer, renewal) in answers.iter_mut().zip(renewals) {
            match (answer, planted()) {
                (answer @ Err(_), Some(Mutant::FailedRenewalLoses)) => {
                    *answer = Ok(RenewAnswer::Lost(LostCause::Expired));
                }
                (Ok(RenewAnswer::Renewed { anchor, .. }), Some(Mutant::DeadlineFromReply)) => {
                    *anchor = BootTime::MAX;
                }
                (Ok(RenewAnswer::Renewed { ttl, .. }), Some(Mutant::SetTtlIgnored)) => {
                    *ttl = renewal.store_ttl
                }
                _ => {}
            }
        }
        answers
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        if self.is_forgotten(request) {
            return Ok(Released::AlreadyReleased);
        }
        let mut asked = request.clone();
        // Of an attempt nobody knows the token.
        if planted() == Some(Mutant::CleanUpEndsNewerGrant) && request.claim.token.is_none() {
            let newest = self.known().newest.get(&request.claim.name).copied();
            asked.claim.owner = newest.unwrap_or(request.claim.owner);
        }
        let released = self.store.release(&asked).await.map_err(mistaken);
        if planted() == Some(Mutant::RenewsAfterRelease) {
            let ttl = self.profile.ttl_max.min(Settings::TTL);
            let later = request.sent_at + Duration::from_nanos(1);
            self.store.renew(&[Renewal::new(request.claim.clone(), ttl, later)]).await;
        }
        released
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        let mut seen = self.store.inspect(name).await?;
        if planted() == Some(Mutant::ReadersShownAsOne) {
            seen.holders.truncate(1);
        }
        Ok(seen)
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        Ok(Box::new(Woken(self.store.waiter(request).await?)))
    }

    fn facets(&self) -> Facets<'_> {
        let mut facets = self.store.facets();
        facets.grants_permits &= planted() != Some(Mutant::ModesAreEmulated);
        facets.checks_rivals |= planted() == Some(Mutant::RivalIsNeverSeen);
        facets
    }

    async fn close(&self) {
        self.store.close().await;
    }
}

#[derive(Debug)]
struct Woken(Box<dyn Waiter>);

#[async_trait]
impl Waiter for Woken {
    async fn wait(&mut self, seen: &Contention) {
        self.0.wait(seen).await;
        if planted() == Some(Mutant::WokenDoesNotLook) {
            std::future::pending::<()>().await;
        }
    }

    fn lag(&self) -> Option<Duration> {
        self.0.lag()
    }

    async fn leave(&mut self) {
        self.0.leave().await;
    }
}
