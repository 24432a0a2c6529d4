//! Leases on two stores at once, while a fleet moves from one to the other.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures_util::future::{Either, join, select};
use leasehold_core::backend::guard::{RESERVED, TOKEN_KEY, unmarked_holder};
use leasehold_core::backend::{
    AcquireRequest, Attempt, BackendContext, BootTime, Claim, Declared, Expiry, Facets, Finding, Grant,
    LeaseBackend, Mode, Order, Profile, ReleaseRequest, RenewAnswer, Renewal, TokenSource, TtlChange,
    WaitMode, Waiter, async_trait,
};
use leasehold_core::{
    BackendError, Contention, Effect, ErrorKind, HolderInfo, HolderView, Inspection, LeaseName, Released,
    Token,
};

use super::decide::{self, AcquireStep, Locks, Phase, Seal, Side};
use super::facets::found_at_connect;
use super::presence::{Acting, Desk, Stores};
use super::reader::{FOR_GRANTS, OPTIONAL_WITHIN, Told};
use super::sharing::{has_shared_locks, is_read_locked, refuse_full_info};
use super::store::{Connector, Link, SideStore};
use super::waiter::MigratingWaiter;

/// A backend for clients that migrate from one store to another under load, while keeping mutual exclusion.
///
/// Clients follow the migration's record, which a [`Migration`](super::Migration) advances: they lock the source alone, then
/// both stores, then the target alone, and carry the leases that they hold. See the [module](super) for the protocol.
///
/// # Contract
/// * Before the start, an acquire costs what it costs on the source; after the last step, what it costs on the target. In
///   between it costs both, one after the other.
/// * A client that cannot read the record keeps its leases while its registration lasts, and gets no new ones after that.
/// * While the source [drains](super::Stage::Draining), an acquire of a sealed name costs one more call, and
///   a client's first such acquire costs three. At [`Stage::Sealed`](super::Stage::Sealed) it is refused as
///   if the name were held, and waiters keep waiting.
/// * It has [`Mode::Shared`] if both stores have shared locks. It cannot downgrade a writer.
/// * It keeps detached leases if the stores that it uses do.
/// * Names that begin with `leasehold:migration` are refused.
///
/// While clients lock both stores, fenced values are written to both. Older ones are copied before the switch.
#[derive(Clone)]
pub struct MigratingBackend {
    pub(super) desk: Arc<Desk>,
    profile: Profile,
    pub(super) found_at_connect: Arc<[Finding]>,
    /// By [`Side`].
    pub(super) has_audit_table: Arc<[AtomicBool; 2]>,
}

type Countdown = (BootTime, Duration);

/// What one look at the stores brought.
enum Tried {
    Answered(Attempt),
    /// The source, or a target that was moved from again, takes no new grants.
    Sealed,
}

impl MigratingBackend {
    /// Creates a backend from two connected stores, within the limits of both. It checks no migration ID, so
    /// prefer [`MigratingBackend::connect`].
    ///
    /// # Errors
    /// [`ErrorKind::Unsupported`] if a store cannot take part: it has no fenced values, cannot list its names, or cannot be
    /// sealed.
    pub fn new(
        source: Arc<dyn LeaseBackend>,
        target: Arc<dyn LeaseBackend>,
        context: BackendContext,
    ) -> Result<Self, BackendError> {
        let profile = under_presence(source.profile(), profile(source.profile(), target.profile()));
        let source = SideStore::connected(Side::Source, source, &context)?;
        let target = SideStore::connected(Side::Target, target, &context)?;
        Ok(Self::of(Desk::new(Stores { source, target, context }, None), profile, Vec::new()))
    }

    /// Connects to the stores that the migration's stage needs, and to the other one when it is needed. `id` is what
    /// [`Migration::prepare`](super::Migration::prepare) returned. Without it, wrong stores are not always detected.
    ///
    /// Before the start, the target may be unavailable, and the profile has the source's limits. After the finish the same
    /// holds for the source, given an `id`. No connection to the target is kept until the start.
    ///
    /// # Errors
    /// [`ErrorKind::ConfigInvalid`] if the stores lack the id; the error of a store that is needed; as
    /// [`MigratingBackend::new`].
    ///
    /// # Cancel safety
    /// If the future is dropped, no lease exists yet. Connection attempts finish in the background.
    pub async fn connect(
        source: Connector,
        target: Connector,
        id: Option<String>,
        context: BackendContext,
    ) -> Result<Self, BackendError> {
        Self::connect_with([source, target], false, id, context).await
    }

    /// As [`MigratingBackend::connect`]. If the connectors return private stores, one that is not kept is closed in order,
    /// and not only dropped.
    pub async fn connect_with(
        connectors: [Connector; 2],
        is_private: bool,
        id: Option<String>,
        context: BackendContext,
    ) -> Result<Self, BackendError> {
        let [source, target] =
            connectors.map(|connector| Link { connector, is_private, context: context.clone() });
        let source = SideStore::connecting(Side::Source, source);
        let target = SideStore::connecting(Side::Target, target);
        let desk = Desk::new(Stores { source, target, context }, id);
        let Stores { source, target, context } = &desk.stores;
        let staged = async {
            // A source that hangs must not delay the clients of a finished migration.
            let (both, alone) = (pin!(desk.read(true)), pin!(desk.reader.read_final(&desk.stores)));
            let told = match select(alone, both).await {
                Either::Left((Some(told), _)) => told,
                Either::Left((None, both)) => both.await?,
                Either::Right((told, _)) => told?,
            };
            if told.phase == Phase::Target || told.is_draining() {
                target.connect().await?;
            } else if desk.reader.target_failure().is_none() {
                context.timeout(OPTIONAL_WITHIN, target.peek(FOR_GRANTS)).await;
            }
            Ok(told)
        };
        let told: Told = match staged.await {
            Ok(told) => told,
            Err(e) => {
                join(source.close(), target.close()).await;
                return Err(e);
            }
        };
        let profile = match told.phase {
            Phase::Source => {
                let known = target.known_profile().unwrap_or(source.profile());
                let profile = with_limits_of(source.profile(), profile(source.profile(), known));
                under_presence(source.profile(), profile)
            }
            Phase::Both => under_presence(source.profile(), profile(source.profile(), target.profile())),
            Phase::Target => profile(target.profile(), target.profile()),
        };
        if told.is_final {
            desk.found(Some(told));
        }
        let found = found_at_connect(&desk);
        Ok(Self::of(desk, profile, found))
    }

    fn of(desk: Desk, profile: Profile, found: Vec<Finding>) -> Self {
        let (desk, found_at_connect) = (Arc::new(desk), found.into());
        MigratingBackend { desk, profile, found_at_connect, has_audit_table: Arc::default() }
    }

    /// A store's countdown, less the part of its margin that the profile lacks: it may have connected later.
    pub(super) fn net_of_margin(&self, side: Side, ttl: Duration) -> Duration {
        ttl.saturating_sub(self.at(side).profile().margin.saturating_sub(self.profile.margin))
    }

    pub(super) fn now(&self) -> BootTime {
        self.desk.stores.context.now()
    }

    pub(super) fn at(&self, side: Side) -> &dyn LeaseBackend {
        &self.desk.sharing[side as usize]
    }

    /// Locks the name as the phase asks for.
    async fn lock(&self, request: &AcquireRequest, acting: Acting) -> Result<Tried, BackendError> {
        let is_reader = request.mode == Mode::Shared;
        if is_reader {
            self.refuse_unshared_target(request, acting.phase).await?;
            self.desk.update(&request.claim(), |held| held.mode = request.mode);
        }
        let is_detached = request.holder_info.is_detached();
        let locking = if is_detached { decide::detached_phase(acting.phase) } else { acting.phase };
        let mut locks = Locks::default();
        let mut countdowns: [Option<Countdown>; 2] = [None, None];
        let mut sent_at = request.sent_at;
        // A store has changed as soon as the first lock is there.
        let unclear = |e: BackendError, locks: &Locks| {
            if locks.is_any() { e.with_unknown_effect() } else { e }
        };
        loop {
            match decide::next_step_in(locking, &locks, self.desk.reader.shared_epoch()) {
                AcquireStep::Lock(side) => {
                    if is_detached {
                        self.refuse_attached(side, &request.name).await?;
                    }
                    let mut ask = request.clone();
                    ask.sent_at = sent_at;
                    let drains = side == Side::Source && acting.is_draining();
                    // Beside the source's, the target's token is nobody's. And a floor could lift a source that drains.
                    ask.token_floor = if locks.source.is_some() || drains {
                        None
                    } else if is_reader && acting.phase == Phase::Target {
                        // The switch has raised the target.
                        request.token_floor
                    } else {
                        let phase = locks.seal.phase(acting.phase);
                        request.token_floor.max(decide::floor_after_switch(phase, acting.lifted))
                    };
                    if let (Side::Target, Some(token)) = (side, locks.source) {
                        ask.holder_info = marked(&ask.holder_info, token);
                    }
                    let grant = match self.at(side).acquire(&ask).await {
                        Ok(Attempt::Granted(grant)) => grant,
                        Ok(Attempt::Held(mut contention)) => {
                            // A session refuses its own owner on another client, who relies on the source's lock too.
                            let owner = request.owner.fingerprint();
                            if contention.holder.as_ref().is_none_or(|holder| holder.fingerprint != owner) {
                                self.undo(request, &locks).await?;
                            }
                            self.desk.refusals.note(request, Some(side), &contention);
                            if let Some(holder) = contention.holder.take_if(|_| side == Side::Target) {
                                contention.holder = Some(unmarked_holder(holder));
                            }
                            return Ok(Tried::Answered(Attempt::Held(contention)));
                        }
                        Err(e) if drains && is_sealed(&e, &ask) => {
                            (locks.seal, sent_at) = (Seal::Met, self.now());
                            continue;
                        }
                        Err(e) if is_sealed(&e, request) => {
                            self.undo(request, &locks).await?;
                            return Ok(Tried::Sealed);
                        }
                        Err(e) => return Err(unclear(e, &locks)),
                    };
                    match side {
                        Side::Source => locks.source = Some(grant.token),
                        Side::Target => locks.target = Some(grant.token),
                    }
                    countdowns[side as usize] = Some((grant.anchor, self.net_of_margin(side, grant.ttl)));
                    if drains && Some(grant.token) <= request.token_floor {
                        // The target meets that floor, once the name is sealed.
                        self.undo(request, &locks).await?;
                        return Ok(Tried::Sealed);
                    }
                }
                AcquireStep::InspectSource => {
                    let left = match is_reader {
                        true => self.writer_left_in_source(request, acting).await?,
                        false => self.left_in_source(request).await?,
                    };
                    match left {
                        Some(contention) => return Ok(Tried::Answered(Attempt::Held(contention))),
                        None => locks.seal = Seal::Passed,
                    }
                }
                AcquireStep::ReadRecord => {
                    let told = self.desk.read(false).await.map_err(|e| unclear(e, &locks))?;
                    match is_reader {
                        true => locks.reread_by_reader(told.phase),
                        false => locks.is_still_draining = Some(told.is_draining()),
                    }
                }
                AcquireStep::WriteBack { side, token } => {
                    let told = self.write_back(request, side, token).await;
                    countdowns[0] = told.map_err(|e| unclear(e, &locks))?.or(countdowns[0]);
                    locks.written_back = true;
                }
                AcquireStep::Grant(mut token) => {
                    if is_reader {
                        token = decide::reader_token(token, locks.seal.phase(acting.phase), acting.lifted);
                    }
                    let grant = self.granted(request, token, acting.until, countdowns)?;
                    self.desk.update(&request.claim(), |held| held.phase = locks.seal.phase(acting.phase));
                    return Ok(Tried::Answered(Attempt::Granted(grant)));
                }
            }
            sent_at = self.now();
        }
    }

    /// Who else still has a sealed name in the source.
    async fn left_in_source(&self, request: &AcquireRequest) -> Result<Option<Contention>, BackendError> {
        let seen = self.at(Side::Source).inspect(&request.name).await?;
        let holder = seen.holder();
        if holder.is_some_and(|holder| holder.fingerprint == request.owner.fingerprint()) {
            return Ok(None);
        }
        if holder.is_none() && seen.free_in.is_none() {
            self.desk.update(&request.claim(), |held| held.touch(Side::Source, false));
            return Ok(None);
        }
        Ok(Some(self.held_behind_seal(request, &seen)))
    }

    /// The refusal by whoever has a sealed name in the source.
    pub(super) fn held_behind_seal(&self, request: &AcquireRequest, seen: &Inspection) -> Contention {
        // A sealed store may have no place in its queue.
        self.desk.refusals.note(request, None, &Contention::new(None, Some(self.desk.pause_while_sealed())));
        Contention::new(seen.holder().cloned(), seen.free_in)
    }

    /// The grant, if there is time left after the last answer.
    fn granted(
        &self,
        request: &AcquireRequest,
        token: Token,
        until: BootTime,
        countdowns: [Option<Countdown>; 2],
    ) -> Result<Grant, BackendError> {
        let earliest = countdowns.into_iter().flatten().reduce(decide::earlier);
        let (anchor, ttl) = earliest.unwrap_or_default();
        // Counted from the request, also where the phase had to be read first (I3).
        let (anchor, ttl) = decide::within((anchor.min(request.sent_at), ttl), until);
        if self.now() >= anchor + ttl {
            return Err(too_slow(
                request,
                &format!("the stores took longer than {ttl:?}; the grant has expired"),
            ));
        }
        self.desk.update(&request.claim(), |held| {
            held.token = Some(token);
            if !held.info.is_detached() {
                held.until = anchor + ttl;
            }
        });
        let mut grant = Grant::of(request, token);
        (grant.anchor, grant.ttl) = (anchor, ttl);
        Ok(grant)
    }

    /// Tells a store of a token that the other one has issued, and awaits its answer: later ones are larger.
    async fn write_back(
        &self,
        request: &AcquireRequest,
        side: Side,
        token: Token,
    ) -> Result<Option<Countdown>, BackendError> {
        let store = self.at(side);
        if store.profile().token == TokenSource::Native {
            // The store numbers its grants itself. A floor is enough here, without comparing the owner: everybody
            // else has to lock this store first, and is refused until the floor is there.
            let Some(admin) = store.facets().admin else { return Ok(None) };
            return admin.raise_floor(Some(&request.name), token).await.map(|()| None);
        }
        let mut renewal = Renewal::new(request.claim(), request.store_ttl, self.now());
        renewal.token_floor = Some(token);
        match store.renew(&[renewal]).await.pop() {
            Some(Ok(RenewAnswer::Renewed { anchor, ttl, .. })) => Ok(Some((anchor, ttl))),
            // Sealed meanwhile, by a floor above this token.
            Some(Err(e)) if is_sealed(&e, request) => Ok(None),
            Some(Err(e)) => Err(e),
            Some(Ok(_)) | None => {
                let message =
                    "the lease expired in one store before the other had responded: retry, or release";
                Err(too_slow(request, message))
            }
        }
    }

    /// Takes back what was locked before a refusal: a refused attempt leaves nothing behind.
    async fn undo(&self, request: &AcquireRequest, locks: &Locks) -> Result<(), BackendError> {
        if locks.source.is_some() {
            let release = ReleaseRequest::new(request.claim(), self.now());
            self.at(Side::Source).release(&release).await.map_err(BackendError::with_unknown_effect)?;
        }
        Ok(())
    }

    /// The phase that a claim is of, and where it may have left something.
    async fn sides(&self, claim: &Claim) -> Result<(Phase, [bool; 2]), BackendError> {
        if let Some(held) = self.desk.held(claim) {
            return Ok((held.phase, held.touched));
        }
        let told = self.desk.told().await?;
        let is_alone = told.is_draining() && self.is_in_target_alone(claim).await?;
        let phase = if is_alone { Phase::Target } else { told.phase };
        Ok((phase, [phase.locks(Side::Source), phase.locks(Side::Target)]))
    }

    /// Whether only the target counts for a lease of `phase`, even if no renewal has moved the lease yet.
    async fn has_left_source(&self, phase: Phase) -> bool {
        match phase {
            Phase::Source => false,
            Phase::Both => matches!(self.desk.phase().await, Ok(Phase::Target)),
            Phase::Target => true,
        }
    }

    /// Whether another client's lease was granted by the target alone: one of both stores tells the source's token there.
    pub(super) async fn is_in_target_alone(&self, claim: &Claim) -> Result<bool, BackendError> {
        let mut there = self.at(Side::Target).inspect(&claim.name).await?;
        Ok(there.holders.iter_mut().any(|holder| {
            holder.fingerprint == claim.owner.fingerprint() && holder.info.take_note(TOKEN_KEY).is_none()
        }))
    }
}

/// Whether a store refused since it is sealed, and not since the caller's own floor is the last token.
pub(super) fn is_sealed(error: &BackendError, request: &AcquireRequest) -> bool {
    error.kind() == ErrorKind::TokenRegression && !request.token_floor.is_some_and(Token::is_seal)
}

/// What both stores promise.
fn profile(source: &Profile, target: &Profile) -> Profile {
    let both = |a: Declared, b: Declared| if a == b { a } else { Declared::No };
    let mut profile = Profile::new("migrate")
        .with_ttl_range(
            source.ttl_min.max(target.ttl_min),
            source.ttl_max.min(target.ttl_max),
            source.ttl_granularity.max(target.ttl_granularity),
        )
        .with_margin(source.margin.max(target.margin))
        .with_batch_max(source.batch_max.min(target.batch_max))
        .with_durability(source.durability.min(target.durability))
        .with_keep_for(both(source.keep_for, target.keep_for));
    // Whoever is first in one store's line is refused by the other one.
    profile.order = Order::Unordered;
    if has_shared_locks(source) && has_shared_locks(target) {
        profile.shared = Declared::Yes;
    }
    profile.passes_detached = source.keeps_detached_leases() && target.keeps_detached_leases();
    if source.wait == WaitMode::Notify && target.wait == WaitMode::Notify {
        profile.wait = WaitMode::Notify;
    }
    if source.token == TokenSource::Native || target.token == TokenSource::Native {
        profile.token = TokenSource::Native;
    }
    profile.ttl_change = match (source.ttl_change, target.ttl_change) {
        (a, b) if a == b => a,
        (TtlChange::Refused, _) | (_, TtlChange::Refused) => TtlChange::Refused,
        _ => TtlChange::Move,
    };
    profile.expiry = if source.expiry == target.expiry { source.expiry } else { Expiry::Mixed };
    profile.expiry_lag = source.expiry_lag.max(target.expiry_lag);
    profile.restarts_ttls = source.restarts_ttls || target.restarts_ttls;
    profile
}

/// `profile` without the TTLs that a presence in `source` cannot outlast.
fn under_presence(source: &Profile, mut profile: Profile) -> Profile {
    profile.ttl_max = profile.ttl_max.min(super::presence::ttl_max_under_presence(source));
    profile
}

/// `profile` with the limits of one store, which decide the settings that a client may use.
fn with_limits_of(store: &Profile, profile: Profile) -> Profile {
    let mut profile = profile.with_ttl_range(store.ttl_min, store.ttl_max, store.ttl_granularity);
    profile.passes_detached = store.keeps_detached_leases();
    profile.ttl_change = store.ttl_change;
    profile.expiry = store.expiry;
    profile.keep_for = store.keep_for;
    profile
}

#[async_trait]
impl LeaseBackend for MigratingBackend {
    fn profile(&self) -> &Profile {
        &self.profile
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.profile.refuse(request)?;
        refuse_reserved(&request.name)?;
        refuse_full_info(request)?;
        let prepared =
            request.holder_info.is_detached().then(|| Box::new(super::detached::prepared(request)));
        let request = prepared.as_deref().unwrap_or(request);
        let need = request.sent_at + request.store_ttl;
        let mut refused_in = None;
        for _ in 0..2 {
            let entered = match request.holder_info.is_detached() {
                true => Box::pin(self.enter_detached(request)).await,
                false => self.desk.enter(&request.claim(), need, &request.holder_info).await,
            };
            let tried = match entered {
                // The store that has refused it is still the one to ask.
                Ok(acting) if refused_in == Some((acting.phase, acting.lifted)) => break,
                Ok(acting) => {
                    refused_in = Some((acting.phase, acting.lifted));
                    self.lock(request, acting).await?
                }
                // Presences are leases of the source, which takes no new ones.
                Err(e) if is_sealed(&e, request) => Tried::Sealed,
                Err(e) => return Err(e),
            };
            match tried {
                Tried::Answered(attempt) => {
                    if let Attempt::Held(_) = attempt {
                        self.desk.forget(&request.claim());
                    }
                    return Ok(attempt);
                }
                Tried::Sealed => self.desk.doubt(),
            }
        }
        self.desk.forget(&request.claim());
        let mut sealed = Contention::new(None, Some(self.desk.pause_while_sealed()));
        sealed.is_sealed = true;
        Ok(Attempt::Held(sealed))
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        self.renew_in_phases(renewals).await
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        // First: from here on no renewal carries it into another phase.
        self.desk.update(&request.claim, |held| held.is_releasing = true);
        if let Some(joining) = self.desk.held(&request.claim).and_then(|held| held.joining) {
            // Or it would lock the target after this release.
            joining.await;
        }
        let (phase, sides) = self.sides(&request.claim).await?;
        // The target first: whoever is woken by the source finds it free.
        let target = if sides[1] { Some(self.at(Side::Target).release(request).await) } else { None };
        let source = if sides[0] { Some(self.at(Side::Source).release(request).await) } else { None };
        let mut released = match (source, target) {
            (Some(Err(e)), None) | (None, Some(Err(e))) => return Err(e),
            (Some(Err(a)), Some(Err(b))) => return Err(one_error(a, &b)),
            // The source may have been shut down. Its record blocks no client of the target, and expires.
            (Some(Err(_)), Some(Ok(target))) if self.has_left_source(phase).await => target,
            (Some(Err(e)), _) | (_, Some(Err(e))) => return Err(e.with_unknown_effect()),
            // Since its last renewal, the fleet has switched and the grant in the target has ended.
            (Some(Ok(Released::Released)), Some(Ok(target)))
                if !matches!(target, Released::Released)
                    && self.has_left_the_source().await.unwrap_or(false) =>
            {
                target
            }
            (Some(Ok(source)), Some(Ok(target))) => released(phase, source, target),
            (Some(Ok(alone)), None) | (None, Some(Ok(alone))) => alone,
            (None, None) => Released::AlreadyReleased,
        };
        if sides[0] && self.desk.held(&request.claim).is_some_and(|held| held.info.is_detached()) {
            let copy = self.release_copy(&request.claim).await.map_err(BackendError::with_unknown_effect)?;
            released = copy.unwrap_or(released);
        }
        self.desk.forget(&request.claim);
        self.desk.retire().await;
        Ok(released)
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        let phase = self.desk.recent_phase().await?;
        if phase == Phase::Target {
            return self.at(Side::Target).inspect(name).await.map(unmarked);
        }
        // The source first: a lease that has left it by then is in the target.
        let source = unmarked(self.at(Side::Source).inspect(name).await?);
        if phase == Phase::Source && (!source.holders.is_empty() || self.desk.phase().await? == phase) {
            return Ok(source);
        }
        Ok(one_view(source, self.at(Side::Target).inspect(name).await?))
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.profile.refuse(request)?;
        refuse_reserved(&request.name)?;
        refuse_full_info(request)?;
        let phase = self.desk.phase().await?;
        Ok(Box::new(MigratingWaiter::new(Arc::clone(&self.desk), request.clone(), phase).await?))
    }

    fn facets(&self) -> Facets<'_> {
        let mut facets = Facets::default();
        facets.admin = Some(self);
        facets.sweep = Some(self);
        facets.fenced = Some(self);
        facets.examine = Some(self);
        facets.audit = self.audit_log().map(|_| self as _);
        facets.concurrent_calls = self.at(self.serving()).facets().concurrent_calls;
        facets.serving = Some(self.at(self.serving()));
        facets
    }

    async fn close(&self) {
        self.desk.leave().await;
        join(self.at(Side::Source).close(), self.at(Side::Target).close()).await;
    }
}

/// Refuses the names that the migration itself uses.
pub(super) fn refuse_reserved(name: &LeaseName) -> Result<(), BackendError> {
    if !name.as_str().starts_with(RESERVED) {
        return Ok(());
    }
    let message = format!(
        "names that begin with {RESERVED:?} are reserved for migrations; nothing was sent. Choose another name"
    );
    // why: refused before anything was sent.
    Err(BackendError::refusal(ErrorKind::ConfigInvalid, "migrate", "acquire", message).with_name(name))
}

/// The error of a call that has failed in both stores: without effect if neither has changed.
pub(super) fn one_error(one: BackendError, other: &BackendError) -> BackendError {
    if other.effect() == Effect::None { one } else { one.with_unknown_effect() }
}

/// One answer for a release in both stores, of a lease of `phase`. As long as that locks the source, whoever did not lock it
/// has held nothing, and what is found of him in the target is a late request's.
pub(super) fn released(phase: Phase, source: Released, target: Released) -> Released {
    match (source, target) {
        (Released::AlreadyReleased, Released::NotHeld { by }) => Released::NotHeld { by },
        (source, _) if phase.locks(Side::Source) => source,
        (_, target) => target,
    }
}

/// What the holder of a token tells in the target, which numbers it otherwise: the token goes with it, so that it is
/// found by it after the switch.
pub(super) fn marked(info: &HolderInfo, token: Token) -> HolderInfo {
    info.with_note(TOKEN_KEY, token.to_string())
}

/// The token with which `info` was [`marked`].
pub(super) fn source_token(info: &HolderInfo) -> Option<Token> {
    info.meta().find(|(key, _)| *key == TOKEN_KEY)?.1.parse().ok()
}

/// The token that a holder was granted. For a lease that a migration carried into a store, it differs from
/// [`HolderView::token`], which is that store's own number.
pub fn granted_token(holder: &HolderView) -> Token {
    unmarked_holder(holder.clone()).token
}

/// A name in one store, whose holders may have been granted it before they moved there.
pub(super) fn unmarked(mut target: Inspection) -> Inspection {
    target.holders = target.holders.into_iter().map(unmarked_holder).collect();
    target
}

/// A name as both stores hold it.
pub(super) fn one_view(mut source: Inspection, target: Inspection) -> Inspection {
    if source.holders.is_empty() {
        source.holders = target.holders.into_iter().map(unmarked_holder).collect();
    } else if is_read_locked(&source) {
        // While the source drains, further readers lock the target alone.
        let is_alone = |holder: &HolderView| holder.is_shared && source_token(&holder.info).is_none();
        source.holders.extend(target.holders.into_iter().filter(is_alone));
    }
    source.free_in = source.free_in.max(target.free_in);
    // A waiter is in one store. Where either does not count its own, nobody knows how many there are.
    source.waiting = source.waiting.zip(target.waiting).map(|(here, there)| here + there);
    // A seal is no token of this name.
    let floor = source.token_floor.filter(|floor| !floor.is_seal());
    source.token_floor = floor.max(target.token_floor);
    source
}

fn too_slow(request: &AcquireRequest, message: &str) -> BackendError {
    BackendError::new(ErrorKind::Timeout, Effect::Unknown, "migrate", "acquire", message)
        .with_name(&request.name)
}

impl fmt::Debug for MigratingBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Stores { source, target, .. } = &self.desk.stores;
        f.debug_struct("MigratingBackend")
            .field("source", source)
            .field("target", target)
            .finish_non_exhaustive()
    }
}
