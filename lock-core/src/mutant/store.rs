//! The store's side: a memory backend that has a planted defect.
//!
//! One wrapper around the healthy backend has them all. Before a call it may change what is asked, and the record
//! that the call will find; after it, what was written and what is answered. So the backend itself reads as it
//! should be.

mod facets;
mod modes;
mod observe;
mod races;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;

use super::{Mutant, planted};
use crate::stores::memory::Contents;
use crate::{
    AcquireRequest, Admission, Attempt, BackendContext, BackendError, BootTime, Claim, Clock, Contention,
    Declared, Effect, ErrorKind, Facets, FencePost, Fenced, FencedStore, FencedValue, ForceRelease,
    HolderInfo, HolderView, Inspection, LeaseAdmin, LeaseBackend, LeaseName, LostCause, MemoryBackend, Mode,
    Page, Profile, Record, ReleaseRequest, Released, RenewAnswer, Renewal, Stale, SystemClock, Token, Waiter,
    refuse_fenced,
};

/// Later than every store's clock.
const LATE: Duration = Duration::from_millis(50);
/// Longer than any case.
const AGES: Duration = Duration::from_secs(3650 * 24 * 3600);

/// A memory backend with whatever defect is planted; without one, the backend itself.
#[derive(Debug)]
pub struct Defective {
    store: MemoryBackend,
    front: Arc<dyn LeaseBackend>,
    context: BackendContext,
    profile: Profile,
    /// The only connection, of a store that renews behind calls.
    connection: tokio::sync::Mutex<()>,
    /// The epoch that this client read first.
    first_epoch: OnceLock<u64>,
    /// An acquire that was sent and has not arrived.
    in_flight: tokio::sync::Mutex<Option<AcquireRequest>>,
}

/// What a call found.
struct Before {
    record: Option<Record>,
    floor: Option<Token>,
    live: bool,
    /// By the owner who asks.
    own: bool,
}

impl Defective {
    /// The store of `front`, which passes every call on to `store` and may have faults of its own.
    pub fn new(store: MemoryBackend, front: Arc<dyn LeaseBackend>, context: BackendContext) -> Self {
        static CONNECTIONS: AtomicUsize = AtomicUsize::new(0);
        let connection = CONNECTIONS.fetch_add(1, Ordering::Relaxed);
        let mut profile = front.profile().clone();
        match planted() {
            Some(Mutant::ProfileDeclaresLess) => profile = Profile::new("memory"),
            Some(Mutant::ProfileOfSecondDiffers) => profile.batch_max += connection,
            Some(Mutant::MarginEatsTtl) => profile.margin = profile.ttl_min,
            _ => {}
        }
        Defective {
            store,
            front,
            context,
            profile,
            connection: tokio::sync::Mutex::default(),
            first_epoch: OnceLock::new(),
            in_flight: tokio::sync::Mutex::default(),
        }
    }

    fn now(&self) -> BootTime {
        self.context.now()
    }

    /// Changes the record of a name behind everybody's back.
    fn edit<R>(&self, name: &LeaseName, f: impl FnOnce(Option<&mut Record>) -> R) -> R {
        f(self.store.contents().records.get_mut(name))
    }

    fn look(&self, name: &LeaseName, claim: &Claim) -> Before {
        let now = self.now();
        let contents = self.store.contents();
        let record = contents.records.get(name).cloned();
        Before {
            live: record.as_ref().is_some_and(|record| record.is_live(now)),
            own: record.as_ref().is_some_and(|record| record.owner == Some(claim.owner)),
            floor: contents.floor,
            record,
        }
    }

    fn before_acquire(&self, request: &mut AcquireRequest) -> Before {
        let now = self.now();
        if let Some(defect) = planted() {
            request.name = name_in_store(defect, &request.name);
        }
        let before = self.look(&request.name, &request.claim());
        let rival = before.live && !before.own;
        let last = before.record.as_ref().map(|record| record.token);
        let left = before.record.as_ref().map_or(Duration::ZERO, |record| record.expires.since(now));
        let expire =
            || self.edit(&request.name, |record| record.into_iter().for_each(|r| r.expires = BootTime::ZERO));
        let is_over_by = |clock: &dyn Clock| {
            let began_ms = before.record.as_ref().map_or(0, |record| record.acquired_unix_ms);
            Duration::from_micros(clock.unix_micros()) > Duration::from_millis(began_ms) + left
        };
        match planted() {
            Some(Mutant::ExpiryByWallClock) if rival && is_over_by(&**self.context.clock()) => expire(),
            Some(Mutant::ExpiryBySystemClock) if rival && is_over_by(&SystemClock) => expire(),
            Some(Mutant::TokenOverflowsItsEpoch) => {
                let floor = before.floor.max(request.token_floor.take());
                self.store.contents().floor = floor.and_then(|floor| Token::new(floor.get() + 1).ok());
            }
            Some(Mutant::GrantsTwice) if rival => expire(),
            Some(Mutant::ShorterTtlSteals) if rival && request.store_ttl < left => expire(),
            Some(Mutant::GrantsOnRace) if !before.live => {
                std::thread::sleep(Duration::from_micros(50));
                expire();
            }
            Some(Mutant::ExpiredTokenForgotten) if !before.live => {
                self.store.contents().records.remove(&request.name);
            }
            Some(Mutant::SweptTokenForgotten) => self.forget_expired_tokens(now),
            Some(Mutant::ReturnsAtOnce) => self.store.contents().queues = Default::default(),
            Some(Mutant::TtlWrapsAt32Bits) => {
                request.store_ttl = Duration::from_millis(u64::from(request.store_ttl.as_millis() as u32));
            }
            Some(Mutant::TokenFloorIgnored) => request.token_floor = None,
            Some(Mutant::RepeatedFloorIgnored) if before.live => request.token_floor = None,
            Some(Mutant::ReacquireNewToken) if before.live && before.own => request.token_floor = last,
            Some(Mutant::HolderInfoDropped) => request.holder_info = HolderInfo::default(),
            Some(Mutant::UndeclaredIsGranted) => {
                (request.mode, request.admission) = (Mode::Exclusive, Admission::Try);
                request.store_ttl = request.store_ttl.clamp(self.profile.ttl_min, self.profile.ttl_max);
            }
            _ => {}
        }
        before
    }

    /// Expired records other than the one that is asked for are collected without their tokens.
    fn forget_expired_tokens(&self, now: BootTime) {
        for record in self.store.contents().records.values_mut().filter(|record| !record.is_live(now)) {
            record.token = lowest();
        }
    }

    fn after_acquire(&self, request: &AcquireRequest, before: &Before, attempt: &mut Attempt) {
        let now = self.now();
        let mut contents = self.store.contents();
        let Contents { records, .. } = &mut *contents;
        let name =
            planted().map_or_else(|| request.name.clone(), |defect| name_in_store(defect, &request.name));
        let Some(record) = records.get_mut(&name) else { return };
        let grant = match attempt {
            Attempt::Granted(grant) => grant,
            Attempt::Held(seen) => {
                match planted() {
                    Some(Mutant::RefusalTellsNothing) => *seen = Contention::default(),
                    Some(Mutant::RefusedTryLeavesTrace) => {
                        record.expires = record.expires.max(now + request.store_ttl);
                    }
                    Some(Mutant::InspectOverstatesRemaining) => overstate(&mut seen.remaining, now),
                    _ => {}
                }
                seen.holder.iter_mut().for_each(|view| misdescribe(view, record, now));
                return;
            }
        };
        grant.name = request.name.clone();
        let new = !(before.live && before.own);
        let last = before.record.as_ref().map(|record| record.token).max(before.floor);
        let token = match planted() {
            Some(Mutant::StuckToken) if new => last,
            Some(Mutant::OwnExpiredKeepsToken) if new && before.own => last,
            Some(Mutant::TokenWithoutClock) if new => Token::next(last, 1, request.token_floor).ok(),
            _ => None,
        };
        grant.token = token.unwrap_or(grant.token);
        record.token = grant.token;
        match planted() {
            Some(Mutant::ExpiryBySystemClock) => record.acquired_unix_ms = SystemClock.unix_micros() / 1_000,
            Some(Mutant::TtlWrapsAt32Bits) => grant.ttl = request.store_ttl,
            Some(Mutant::GrantAnchorLate) => grant.anchor = grant.anchor + LATE,
            Some(Mutant::ReacquireKeepsExpiry) if !new => {
                record.expires = before.record.as_ref().map_or(record.expires, |before| before.expires);
            }
            Some(Mutant::ExpiryTooEarly) => record.expires = record.expires - request.store_ttl / 2,
            _ => misdate(record),
        }
    }

    /// One renewal of a batch.
    async fn renew_one(&self, first: &Renewal, renewal: &Renewal) -> Result<RenewAnswer, BackendError> {
        if let Some(answer) = self.racy_renewal(renewal).await {
            return Ok(answer);
        }
        let now = self.now();
        let mut asked = renewal.clone();
        let name = &renewal.claim.name;
        let before = self.look(name, &renewal.claim);
        match planted() {
            Some(Mutant::RenewFloorIgnored) => asked.token_floor = None,
            Some(Mutant::RenewUsesFirstTtl) => asked.store_ttl = first.store_ttl,
            Some(Mutant::RenewUsesFirstFloor) => asked.token_floor = first.token_floor,
            Some(Mutant::RenewChangesToken) => {
                asked.token_floor = asked.token_floor.max(before.record.as_ref().map(|record| record.token));
            }
            Some(Mutant::RenewIgnoresOwner) => {
                self.edit(name, |record| {
                    record.into_iter().for_each(|r| r.owner = Some(renewal.claim.owner))
                });
            }
            Some(Mutant::RenewRevivesExpired) if before.own => {
                self.edit(name, |record| record.into_iter().for_each(|r| r.expires = now + AGES));
            }
            Some(Mutant::RenewRecreates) if before.record.is_none() => {
                let record = Record {
                    owner: Some(renewal.claim.owner),
                    token: renewal.claim.token.unwrap_or(lowest()),
                    expires: now + renewal.store_ttl,
                    acquired_unix_ms: 0,
                    info: HolderInfo::default(),
                };
                self.store.contents().records.insert(name.clone(), record);
            }
            _ => {}
        }
        let mut answers = self.front.renew(std::slice::from_ref(&asked)).await;
        let mut answer = answers.remove(0);
        self.edit(name, |record| {
            let (Some(record), Some(before)) = (record, &before.record) else { return };
            match planted() {
                Some(Mutant::RenewIgnoresOwner) => record.owner = before.owner,
                Some(Mutant::RenewExtendsNothing) => record.expires = before.expires,
                _ => misdate(record),
            }
        });
        match (&mut answer, planted()) {
            (Ok(RenewAnswer::Renewed { anchor, .. }), Some(Mutant::RenewAnchorLate)) => {
                *anchor = *anchor + LATE
            }
            (Ok(RenewAnswer::Lost(cause @ LostCause::Revoked { .. })), Some(Mutant::ForceReleaseSilent)) => {
                *cause = LostCause::ExpiredInStore;
            }
            _ => {}
        }
        answer
    }

    fn misdescribe_inspection(&self, inspection: &mut Inspection) {
        let now = self.now();
        if planted() == Some(Mutant::InspectOverstatesRemaining) {
            overstate(&mut inspection.free_in, now);
        }
        self.edit(&inspection.name.clone(), |record| {
            let Some(record) = record else { return };
            inspection.holders.iter_mut().for_each(|view| misdescribe(view, record, now));
        });
    }
}

fn lowest() -> Token {
    Token::new(1).unwrap_or_else(|_| unreachable!("one is a token"))
}

/// The wrong end of a grant that was just written.
fn misdate(record: &mut Record) {
    const SECOND: u64 = 1_000_000_000;
    match planted() {
        Some(Mutant::ExpiryNeverFires) => record.expires = record.expires + AGES,
        Some(Mutant::ExpiryInWholeSeconds) => {
            record.expires = BootTime::from_nanos(record.expires.as_nanos() / SECOND * SECOND);
        }
        _ => {}
    }
}

/// As if the machine had started just now.
fn overstate(remaining: &mut Option<Duration>, now: BootTime) {
    *remaining = remaining.map(|left| left + now.since(BootTime::ZERO));
}

fn misdescribe(view: &mut HolderView, record: &Record, now: BootTime) {
    match (planted(), record.owner) {
        (Some(Mutant::InspectLeaksOwner), Some(owner)) => view.fingerprint = owner.to_hex(),
        (Some(Mutant::InspectOverstatesRemaining), _) => overstate(&mut view.remaining, now),
        _ => {}
    }
}

/// The name that a store with too little room for names, or too little care, takes for this one.
fn name_in_store(defect: Mutant, name: &LeaseName) -> LeaseName {
    const ROOM: usize = 200;
    let text = name.as_str();
    let kept = match defect {
        Mutant::NamesCollapse => LeaseName::new(text.trim_end().to_lowercase()),
        Mutant::NamesCutBehind => LeaseName::new(&text[..text.floor_char_boundary(ROOM)]),
        Mutant::NamesCutInFront => {
            LeaseName::new(&text[text.ceil_char_boundary(text.len().saturating_sub(ROOM))..])
        }
        _ => return name.clone(),
    };
    kept.unwrap_or_else(|_| name.clone())
}

/// The error of a call whose reply was lost, as a store tells it that knows no unknown outcome.
fn harmless(error: BackendError) -> BackendError {
    if planted() != Some(Mutant::LostReplyCalledNoEffect) {
        return error;
    }
    BackendError::new(error.kind(), Effect::None, error.backend(), error.op(), error.message())
}

fn is_corrupt(error: &BackendError) -> bool {
    error.kind() == ErrorKind::Corrupt
}

#[async_trait]
impl LeaseBackend for Defective {
    fn profile(&self) -> &Profile {
        &self.profile
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        if let Some(attempt) = self.racy_acquire(request).await {
            return attempt;
        }
        let mut taken = None;
        if planted() == Some(Mutant::RenewsBehindCalls) {
            taken = Some(self.connection.lock().await);
            tokio::task::yield_now().await;
        }
        let mut asked = request.clone();
        let before = self.before_acquire(&mut asked);
        let attempt = match self.acquire_in_mode(&asked).await {
            Err(e) if is_corrupt(&e) && planted() == Some(Mutant::CorruptIsGranted) => {
                self.store.lose_record(&asked.name);
                self.store.acquire(&asked).await
            }
            attempt => attempt,
        };
        let mut attempt = attempt.map_err(harmless)?;
        if planted().is_some() {
            self.after_acquire(request, &before, &mut attempt);
        }
        drop(taken);
        Ok(attempt)
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        if planted() == Some(Mutant::RenewsBehindCalls) && self.connection.try_lock().is_err() {
            let in_use = "the only connection is in use";
            let error = BackendError::new(ErrorKind::Unavailable, Effect::None, "memory", "renew", in_use);
            return renewals.iter().map(|_| Err(error.clone())).collect();
        }
        let whole = [None, Some(Mutant::FailedBatchIsShort), Some(Mutant::FailedRenewalIsLost)];
        if whole.contains(&planted()) || planted() == Some(Mutant::LostReplyCalledNoEffect) {
            let mut answers = self.front.renew(renewals).await;
            if planted() == Some(Mutant::FailedBatchIsShort) && answers.iter().any(Result::is_err) {
                answers.truncate(1);
            }
            let is_lost = planted() == Some(Mutant::FailedRenewalIsLost);
            let told = answers.into_iter().map(|answer| match answer {
                Err(_) if is_lost => Ok(RenewAnswer::Lost(LostCause::ExpiredInStore)),
                answer => answer.map_err(harmless),
            });
            return told.collect();
        }
        let mut answers = Vec::with_capacity(renewals.len());
        for renewal in renewals {
            answers.push(self.renew_one(&renewals[0], renewal).await);
        }
        if planted() == Some(Mutant::RenewReversesBatch) {
            answers.reverse();
        }
        answers
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        if let Some(released) = self.racy_release(request).await {
            return Ok(released);
        }
        let mut asked = request.clone();
        self.edit(&request.claim.name, |record| {
            let Some(record) = record else { return };
            match planted() {
                Some(Mutant::ReleaseIgnoresOwner) => record.owner = Some(request.claim.owner),
                Some(Mutant::KeptNameIsFreedAgain) if record.owner.is_none() => {
                    record.owner = Some(request.claim.owner);
                }
                Some(Mutant::ReleasedTokenForgotten) => record.token = lowest(),
                _ => {}
            }
        });
        if planted() == Some(Mutant::ReleaseIgnoresKeepFor)
            || planted() == Some(Mutant::KeepForNotRefused) && self.profile.keep_for == Declared::No
        {
            asked.keep_for = Duration::ZERO;
        }
        match self.release_in_mode(&asked).await {
            Ok(Released::AlreadyReleased) if planted() == Some(Mutant::ReleaseAlwaysReleased) => {
                Ok(Released::Released)
            }
            released => released.map_err(harmless),
        }
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.racy_removal(Mutant::InspectDeletesExpired, Some(name)).await;
        match self.front.inspect(name).await {
            Ok(mut inspection) => {
                self.misdescribe_inspection(&mut inspection);
                Ok(inspection)
            }
            Err(e) if is_corrupt(&e) && planted() == Some(Mutant::CorruptIsFree) => {
                Ok(Inspection::free(name.clone()))
            }
            Err(e) => Err(e),
        }
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        let mut asked = request.clone();
        match planted() {
            Some(Mutant::WaiterLeaks) => std::mem::forget(self.front.waiter(request).await?),
            Some(Mutant::QueueForgetsModes) => asked.mode = Mode::Exclusive,
            Some(Mutant::UndeclaredIsGranted) => {
                (asked.mode, asked.admission) = (Mode::Exclusive, Admission::Try);
                asked.store_ttl = asked.store_ttl.clamp(self.profile.ttl_min, self.profile.ttl_max);
            }
            _ => {}
        }
        let waiter = self.front.waiter(&asked).await?;
        let (front, context) = (Arc::clone(&self.front), self.context.clone());
        Ok(Box::new(DefectiveWaiter { waiter, front, context, request: asked }))
    }

    fn facets(&self) -> Facets<'_> {
        Facets {
            admin: Some(self),
            fenced: Some(self),
            examine: Some(self),
            movable: Some(self),
            member: Some(self),
            observe: Some(self),
            convert: Some(self),
            waiters: self.front.facets().waiters,
            audit: self.front.facets().audit.map(|_| self as _),
            grants_permits: self.front.facets().grants_permits,
            checks_rivals: self.front.facets().checks_rivals,
            ..Facets::default()
        }
    }

    async fn close(&self) {
        if planted() != Some(Mutant::CloseForgotten) {
            self.front.close().await;
        }
    }
}

#[derive(Debug)]
struct DefectiveWaiter {
    waiter: Box<dyn Waiter>,
    front: Arc<dyn LeaseBackend>,
    context: BackendContext,
    request: AcquireRequest,
}

#[async_trait]
impl Waiter for DefectiveWaiter {
    async fn wait(&mut self, seen: &Contention) {
        let is_lost = match planted() {
            Some(Mutant::WakeLost) => true,
            Some(Mutant::WakeNotLatched) => {
                self.front.inspect(&self.request.name).await.is_ok_and(|it| it.free_in.is_none())
            }
            _ => false,
        };
        if is_lost {
            let end = self.context.now() + seen.remaining.unwrap_or(LATE);
            return self.context.sleep_until(end).await;
        }
        let began = self.context.now();
        self.waiter.wait(seen).await;
        // A waiter for permits that runs returns much sooner.
        let was_paused = self.context.now().since(began) > crate::QueueEntry::TTL_MAX / 2;
        if was_paused && planted() == Some(Mutant::PausedWaiterNeverRejoins) {
            std::future::pending::<()>().await;
        }
        while planted() == Some(Mutant::WaiterSleepsThroughExpiry) && self.waiter.lag().is_none() {
            self.waiter.wait(seen).await;
        }
    }

    fn is_blocked(&self) -> bool {
        self.waiter.is_blocked()
    }
}

#[async_trait]
impl LeaseAdmin for Defective {
    async fn list(&self, prefix: &str, page: &Page) -> Result<Vec<Inspection>, BackendError> {
        let prefix = match planted() {
            Some(Mutant::ListIgnoresPrefix) => "",
            Some(Mutant::ListPrefixIsPattern) => prefix.split('%').next().unwrap_or(prefix),
            _ => prefix,
        };
        let mut listed = LeaseAdmin::list(&self.store, prefix, page).await?;
        if planted() == Some(Mutant::ListHidesNames) {
            listed.retain(|inspection| inspection.name.as_str().is_ascii());
        }
        listed.iter_mut().for_each(|inspection| self.misdescribe_inspection(inspection));
        Ok(listed)
    }

    async fn force_release(&self, request: &ForceRelease) -> Result<Released, BackendError> {
        if let Some(released) = self.racy_forced_release(request).await {
            return Ok(released);
        }
        let mut asked = request.clone();
        match planted() {
            Some(Mutant::ForceReleaseBlind) => {
                asked.token = self.edit(&request.name, |record| record.map_or(request.token, |r| r.token));
            }
            Some(Mutant::ForceIgnoresFingerprint) => asked.fingerprint = None,
            Some(Mutant::ForcedReaderKeepsNothing) if request.fingerprint.is_some() => {
                asked.keep_for = Duration::ZERO;
            }
            Some(Mutant::ReleaseIgnoresKeepFor) => asked.keep_for = Duration::ZERO,
            Some(Mutant::KeepForNotRefused) if self.profile.keep_for == Declared::No => {
                asked.keep_for = Duration::ZERO;
            }
            _ => {}
        }
        let floor = self.store.contents().floor;
        let released = self.store.force_release(&asked).await?;
        if planted() == Some(Mutant::ForcedTokenForgotten) {
            self.store.contents().floor = floor;
        }
        Ok(released)
    }

    async fn raise_floor(&self, name: Option<&LeaseName>, token: Token) -> Result<(), BackendError> {
        if self.racy_raise(token).await.is_some() {
            return Ok(());
        }
        let is_sealed = self.store.contents().floor.is_some_and(|floor| floor.native() == Token::NATIVE_MAX);
        match planted() {
            Some(Mutant::RaisedFloorIgnored) => Ok(()),
            Some(Mutant::SealIsPermanent) if is_sealed => Ok(()),
            Some(Mutant::FloorIsOverwritten) => {
                self.store.contents().floor = Some(token);
                Ok(())
            }
            _ => self.store.raise_floor(name, token).await,
        }
    }

    async fn raise_epoch(&self) -> Result<u64, BackendError> {
        let floor = self.store.contents().floor;
        let epoch = self.store.raise_epoch().await?;
        if planted() == Some(Mutant::RaisedEpochIgnored) {
            self.store.contents().floor = floor;
        }
        Ok(epoch)
    }

    async fn collect_garbage(&self) -> Result<u64, BackendError> {
        self.racy_removal(Mutant::CollectionInTwoSteps, None).await;
        let (now, now_ms) = (self.now(), self.context.clock().unix_micros() / 1_000);
        match planted() {
            Some(Mutant::CollectionForgetsTokens) => self.forget_expired_tokens(now),
            Some(Mutant::CollectionIgnoresRenewals) => self.store.contents().records.retain(|_, record| {
                Duration::from_millis(now_ms.saturating_sub(record.acquired_unix_ms))
                    < record.expires.since(now)
            }),
            _ => {}
        }
        self.store.collect_garbage().await
    }

    async fn forget_fenced(&self, name: &LeaseName, mark: Token) -> Result<bool, BackendError> {
        if planted() == Some(Mutant::ForgetIgnoresMark) {
            return Ok(self.store.contents().fenced.remove(name).is_some());
        }
        self.store.forget_fenced(name, mark).await
    }

    async fn prepare(&self) -> Result<(), BackendError> {
        if planted() == Some(Mutant::PrepareEmpties) {
            self.store.contents().records.clear();
        }
        self.store.prepare().await
    }

    async fn probe(&self) -> Result<(), BackendError> {
        self.store.probe().await
    }
}

impl Defective {
    /// What a resource with a defect remembers before it compares `token`.
    fn mistake(&self, name: &LeaseName, token: Token) -> Option<Fenced> {
        let mut contents = self.store.contents();
        let record = contents.fenced.get_mut(name)?;
        let highest = record.post.highest()?;
        match planted() {
            Some(Mutant::FenceAcceptsLower) => record.post = FencePost::new(),
            Some(Mutant::FenceRefusesEqual) if token == highest => {
                return Some(Fenced::Stale(Stale { presented: token, highest }));
            }
            _ => {}
        }
        None
    }
}

#[async_trait]
impl FencedStore for Defective {
    async fn advance(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        if let Some(fenced) = self.racy_fence(Mutant::AdvanceInTwoSteps, name, token, None).await {
            return Ok(fenced);
        }
        match self.mistake(name, token) {
            Some(fenced) => Ok(fenced),
            None => self.store.advance(name, token).await,
        }
    }

    async fn put(
        &self,
        name: &LeaseName,
        key: &str,
        value: &[u8],
        token: Token,
    ) -> Result<Fenced, BackendError> {
        if let Some(fenced) = self.racy_fence(Mutant::PutInTwoSteps, name, token, Some((key, value))).await {
            return Ok(fenced);
        }
        let token = match planted() {
            Some(Mutant::FenceRoundsTokens) => Token::new(token.get() as f64 as u64).unwrap_or(token),
            _ => token,
        };
        if planted() == Some(Mutant::FencedBoundsIgnored) && refuse_fenced("memory", key, value).is_err() {
            return Ok(Fenced::Accepted);
        }
        if planted() == Some(Mutant::MarkApartFromWrite)
            && self.store.advance(name, token).await? == Fenced::Accepted
        {
            // A longer value takes longer to write.
            for _ in value {
                tokio::task::yield_now().await;
            }
            let value = FencedValue { value: value.to_vec(), token };
            self.store
                .contents()
                .fenced
                .entry(name.clone())
                .or_default()
                .values
                .insert(key.to_owned(), value);
            return Ok(Fenced::Accepted);
        }
        match self.mistake(name, token) {
            Some(fenced) => Ok(fenced),
            None => self.store.put(name, key, value, token).await,
        }
    }

    async fn get(&self, name: &LeaseName, key: &str) -> Result<Option<FencedValue>, BackendError> {
        self.store.get(name, key).await
    }

    async fn get_or_put(
        &self,
        name: &LeaseName,
        key: &str,
        value: &[u8],
    ) -> Result<Option<FencedValue>, BackendError> {
        if planted() == Some(Mutant::FirstValueHasLowestToken) && self.get(name, key).await?.is_none() {
            self.put(name, key, value, Token::FIRST).await?;
        }
        self.store.get_or_put(name, key, value).await
    }

    async fn list(&self, name: &LeaseName, prefix: &str) -> Result<Vec<String>, BackendError> {
        FencedStore::list(&self.store, name, prefix).await
    }

    async fn purge(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        if let Some(fenced) = self.racy_fence(Mutant::PurgeInTwoSteps, name, token, None).await {
            return Ok(fenced);
        }
        if let Some(fenced) = self.mistake(name, token) {
            return Ok(fenced);
        }
        let fenced = self.store.purge(name, token).await?;
        if planted() == Some(Mutant::PurgeForgetsMark) {
            self.store.contents().fenced.remove(name);
        }
        Ok(fenced)
    }
}
