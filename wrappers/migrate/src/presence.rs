//! The phase is a lease too: whoever acts in one is present in it.
//!
//! 1 Read the record · 2 take a lease in the source under a fresh name that tells the phase · 3 read again, and act only
//! if nothing has changed. From then on the coordinator sees the presence before it moves the record, and moves it to a
//! neighbour only; grants end with the presence that they were made under. Between two looks at the record nothing has
//! to be asked: a client that cannot read it goes on as long as its presence lasts, and stops in time.
//!
//! Nothing runs in the background. An acquire or a renewal renews the presence when that would end before the lease
//! does, and looks at the record once a second; a client that does neither is gone when its presence has run out.
//!
//! Presences only hold back an abort and the last step. So from [`Stage::Draining`](super::Stage::Draining) on nobody needs one.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, Shared};
use leasehold_core::backend::guard::{Place, RESERVED};
use leasehold_core::backend::{
    AcquireRequest, Attempt, BackendContext, BootTime, Claim, Grant, LeaseBackend, Mode, OwnerId,
    ReleaseRequest, RenewAnswer, Renewal, TtlChange,
};
use leasehold_core::deadline::valid_until;
use leasehold_core::{BackendError, ErrorKind, HolderInfo, LeaseName, Token};
use parking_lot::Mutex;

use super::decide::{Phase, Side};
use super::reader::{FOR_GRANTS, FOR_LOOKS, Reader, Told, closed};
use super::sharing::Sharing;
use super::store::SideStore;
use super::waiter::Refusals;

/// How old the last look at the record may be.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Shortest presence, so that clients with short leases do not register all the time.
const PRESENCE_MIN: Duration = Duration::from_secs(3);
/// Tries to register while the record moves.
const TRIES_MAX: usize = 8;
/// Leases that are kept in mind before those that ran out are looked for.
const SWEEP_MIN: usize = 1024;
/// Shortest and longest pause of a client that a sealed store has refused.
const SEALED_PAUSE: [Duration; 2] = [Duration::from_millis(5), Duration::from_millis(500)];

/// The two stores of a migration.
#[derive(Clone, Debug)]
pub(super) struct Stores {
    pub(super) source: SideStore,
    pub(super) target: SideStore,
    pub(super) context: BackendContext,
}

impl Stores {
    pub(super) fn at(&self, side: Side) -> &SideStore {
        match side {
            Side::Source => &self.source,
            Side::Target => &self.target,
        }
    }

    /// Where the store of a side keeps its part of the record.
    pub(super) fn place(&self, side: Side) -> Place<'_> {
        self.at(side).place()
    }
}

/// The name of a presence; its phase can be read off it.
fn presence_name(phase: Phase) -> LeaseName {
    // Fresh each time: a request that comes late touches no newer presence.
    let text = format!("{}{}", presence_prefix(Some(phase)), OwnerId::random().to_hex());
    LeaseName::new(text).unwrap_or_else(|_| unreachable!("it has letters, colons and digits only"))
}

/// What the names of presences begin with, in one phase or in all.
pub(super) fn presence_prefix(phase: Option<Phase>) -> String {
    match phase {
        Some(phase) => format!("{RESERVED}:present:{}:", phase.word()),
        None => format!("{RESERVED}:present:"),
    }
}

/// A lease that this client may hold, or has asked for.
#[derive(Clone, Debug)]
pub(super) struct Held {
    /// The phase that it is held in.
    pub(super) phase: Phase,
    /// The presence that it may not outlive; none once there is no way back.
    pub(super) presence: Option<u64>,
    /// Where something may have been left for it.
    pub(super) touched: [bool; 2],
    /// What was returned to its holder.
    pub(super) token: Option<Token>,
    /// It is over by then at the latest.
    pub(super) until: BootTime,
    pub(super) info: HolderInfo,
    pub(super) mode: Mode,
    /// A reader's last attempt to lock the target too, which can outlast a renewal.
    pub(super) joining: Option<Shared<BoxFuture<'static, Option<Grant>>>>,
    /// Its release has begun, and may have reached only the target so far.
    pub(super) is_releasing: bool,
}

impl Held {
    pub(super) fn touch(&mut self, side: Side, is_touched: bool) {
        self.touched[side as usize] = is_touched;
    }
}

#[derive(Debug)]
struct Present {
    phase: Phase,
    claim: Claim,
    ttl: Duration,
    until: BootTime,
}

#[derive(Default, Debug)]
struct State {
    phase: Option<(Phase, BootTime)>,
    /// What the record said last, whether or not this client is present there.
    last_read: Option<(Phase, BootTime)>,
    /// The target said that it is final: nothing changes any more.
    is_final: bool,
    /// Once there is no way back: the floor of grants in the target alone.
    lifted: Option<Token>,
    current: Option<u64>,
    present: BTreeMap<u64, Present>,
    next: u64,
    held: HashMap<(LeaseName, OwnerId), Held>,
    sweep_at: usize,
    /// When a sealed store has refused somebody for the first time, and for the last one.
    refused: Option<(BootTime, BootTime)>,
}

/// What this client knows of the phase, and holds in it.
#[derive(Debug)]
pub(super) struct Desk {
    pub(super) stores: Stores,
    /// By [`Side`]: the stores as leases are taken in them.
    pub(super) sharing: [Sharing; 2],
    pub(super) reader: Reader,
    pub(super) refusals: Refusals,
    state: Mutex<State>,
    /// One look at the record at a time; the others wait for what it brings.
    turn: tokio::sync::Mutex<()>,
}

/// A phase that may be acted in, for grants that end by `until`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Acting {
    pub(super) phase: Phase,
    pub(super) presence: Option<u64>,
    pub(super) until: BootTime,
    /// Once there is no way back: the floor of grants in the target alone.
    pub(super) lifted: Option<Token>,
}

impl Acting {
    pub(super) fn is_draining(&self) -> bool {
        self.phase == Phase::Both && self.lifted.is_some()
    }
}

impl State {
    /// The phase, if a grant until `need` may be made in it.
    fn acting(&self, need: BootTime, oldest: BootTime) -> Option<Acting> {
        let (phase, _) = self.phase.filter(|(_, at)| *at >= oldest || self.is_final)?;
        if phase == Phase::Target || self.lifted.is_some() {
            return Some(Acting { phase, presence: None, until: BootTime::MAX, lifted: self.lifted });
        }
        let id = self.current?;
        let present = self.present.get(&id).filter(|p| p.phase == phase && p.until >= need)?;
        Some(Acting { phase, presence: Some(id), until: present.until, lifted: None })
    }

    fn remember(&mut self, claim: &Claim, acting: Acting, info: &HolderInfo, until: BootTime, now: BootTime) {
        let key = (claim.name.clone(), claim.owner);
        // An earlier attempt of this owner may have met another phase.
        if self.is_final && !self.held.contains_key(&key) {
            return;
        }
        if self.held.len() > self.sweep_at {
            self.held.retain(|_, held| held.until > now);
            self.sweep_at = (self.held.len() * 2).max(SWEEP_MIN);
        }
        let fresh = Held {
            phase: acting.phase,
            presence: acting.presence,
            touched: [false; 2],
            token: None,
            until,
            info: info.clone(),
            mode: Mode::Exclusive,
            joining: None,
            is_releasing: false,
        };
        let held = self.held.entry(key).or_insert(fresh);
        (held.phase, held.presence) = (acting.phase, acting.presence);
        held.until = held.until.max(until);
        for side in [Side::Source, Side::Target] {
            held.touched[side as usize] |= acting.phase.locks(side);
        }
    }
}

/// The longest TTL of a lease while the source is in use. A grant ends with its presence, which the source limits like any
/// lease. Seven eighths leave time to renew the presence, and allow the default TTL on a stock ZooKeeper ensemble.
pub(super) fn ttl_max_under_presence(source: &leasehold_core::backend::Profile) -> Duration {
    source.ttl_max / 8 * 7
}

impl Desk {
    pub(super) fn new(stores: Stores, id: Option<String>) -> Self {
        Desk {
            sharing: [Side::Source, Side::Target].map(|side| Sharing::new(side, &stores)),
            stores,
            reader: Reader::new(id),
            refusals: Refusals::default(),
            state: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
        }
    }

    /// A phase to act in for one lease until `need`, which is remembered from this moment on.
    pub(super) async fn enter(
        self: &Arc<Self>,
        claim: &Claim,
        need: BootTime,
        info: &HolderInfo,
    ) -> Result<Acting, BackendError> {
        let present_until = self.reachable(need);
        loop {
            let now = self.stores.context.now();
            {
                let mut state = self.state.lock();
                if let Some(acting) = state.acting(present_until, now.before(LOOK_EVERY)) {
                    // An attempt that is given up may arrive as late as its own time limit.
                    let until = need + need.since(now) + PRESENCE_MIN;
                    state.remember(claim, acting, info, until, now);
                    return Ok(acting);
                }
            }
            self.look(present_until, info).await?;
        }
    }

    /// The phase to act in for leases until `need`.
    pub(super) async fn acting(
        self: &Arc<Self>,
        need: BootTime,
        info: &HolderInfo,
    ) -> Result<Acting, BackendError> {
        let need = self.reachable(need);
        loop {
            let oldest = self.stores.context.now().before(LOOK_EVERY);
            if let Some(acting) = self.state.lock().acting(need, oldest) {
                return Ok(acting);
            }
            self.look(need, info).await?;
        }
    }

    /// The phase as it was last read, or is read now: enough to look at names, not to take one.
    pub(super) async fn phase(&self) -> Result<Phase, BackendError> {
        Ok(self.told().await?.phase)
    }

    /// As [`Desk::phase`], or as any read of the last second found it.
    pub(super) async fn recent_phase(&self) -> Result<Phase, BackendError> {
        let oldest = self.stores.context.now().before(LOOK_EVERY);
        let recent = self.state.lock().last_read.filter(|(_, at)| *at >= oldest);
        match recent {
            Some((phase, _)) => Ok(phase),
            None => self.phase().await,
        }
    }

    /// As [`Desk::phase`], with all that the record says.
    pub(super) async fn told(&self) -> Result<Told, BackendError> {
        match self.known() {
            Some(told) => Ok(told),
            None => self.read_within(Some(FOR_LOOKS)).await,
        }
    }

    /// What the record says, if it was read within the last second.
    pub(super) fn known(&self) -> Option<Told> {
        let oldest = self.stores.context.now().before(LOOK_EVERY);
        let state = self.state.lock();
        let (phase, _) = state.phase.filter(|(_, at)| *at >= oldest || state.is_final)?;
        Some(Told { phase, is_final: state.is_final, lifted: state.lifted })
    }

    /// Reads the record again before the next step.
    pub(super) fn doubt(&self) {
        let mut state = self.state.lock();
        state.is_final = false;
        if let Some((_, at)) = &mut state.phase {
            *at = BootTime::ZERO;
        }
    }

    /// How long whoever was refused by a sealed store waits before he asks again: half as long as it has been sealed.
    /// So he learns soon of a switch, which takes a few round trips, and asks seldom where the fleet waits for
    /// strangers.
    pub(super) fn pause_while_sealed(&self) -> Duration {
        let now = self.stores.context.now();
        let [shortest, longest] = SEALED_PAUSE;
        let mut state = self.state.lock();
        // When nobody has asked for long, this may be another seal.
        let before = state.refused.filter(|(_, last)| now.since(*last) <= longest * 2);
        let since = before.map_or(now, |(first, _)| first);
        state.refused = Some((since, now));
        (now.since(since) / 2).clamp(shortest, longest)
    }

    /// Reads what the record permits.
    pub(super) async fn read(&self, ask_target: bool) -> Result<Told, BackendError> {
        self.read_within(ask_target.then_some(FOR_GRANTS)).await
    }

    async fn read_within(&self, ask_target: Option<Duration>) -> Result<Told, BackendError> {
        let told = self.reader.read(&self.stores, ask_target).await?;
        self.state.lock().last_read = Some((told.phase, self.stores.context.now()));
        Ok(told)
    }

    /// `need`, or as far as a presence can be relied on to reach.
    fn reachable(&self, need: BootTime) -> BootTime {
        need.min(self.stores.context.now() + ttl_max_under_presence(self.stores.source.profile()))
    }

    /// Reads the record, and sees to a presence that lasts until `need`. Renewals wait for it too: it runs on the I/O
    /// thread, where it comes to its end though its caller is blocked, or polls it no more.
    async fn look(self: &Arc<Self>, need: BootTime, info: &HolderInfo) -> Result<(), BackendError> {
        let (desk, info) = (Arc::clone(self), info.clone());
        let looking = self.stores.context.io().spawn(async move { desk.look_in_turn(need, &info).await });
        // The watchdog has stopped.
        looking.await.unwrap_or_else(|_| Err(closed(Side::Source, None)))
    }

    async fn look_in_turn(&self, need: BootTime, info: &HolderInfo) -> Result<(), BackendError> {
        let context = &self.stores.context;
        let _turn = self.turn.lock().await;
        for _ in 0..TRIES_MAX {
            let now = context.now();
            let (is_ready, covered, current) = {
                let state = self.state.lock();
                let current = state.current.and_then(|id| Some((id, state.present.get(&id)?)));
                let current = current.map(|(id, p)| (id, p.phase, p.until));
                let ready = state.acting(need, now.before(LOOK_EVERY)).is_some();
                (ready, state.acting(need, BootTime::ZERO).is_some(), current)
            };
            if is_ready {
                return Ok(());
            }
            // While a presence lasts nobody can have moved the record to `final`.
            let is_present = current.is_some_and(|(_, _, until)| until > now);
            let told = match self.read(!is_present).await {
                Ok(told) => told,
                Err(e) if covered && e.is_retryable() => {
                    self.found(None);
                    return Ok(());
                }
                Err(e) => return Err(e),
            };
            let phase = told.phase;
            if phase == Phase::Target || told.is_draining() {
                self.state.lock().current = None;
                self.found(Some(told));
                self.retire().await;
                return Ok(());
            }
            if phase == Phase::Source {
                self.reader.refuse_exchanged(&self.stores).await?;
            }
            let length = need.since(now);
            if let Some((id, in_phase, until)) = current
                && in_phase == phase
                && (until >= need || self.extend(id, length).await? >= need)
            {
                self.found(Some(told));
                return Ok(());
            }
            if self.register(phase, length, info).await? {
                self.retire().await;
                return Ok(());
            }
        }
        let message =
            "the migration changes stage faster than this client can follow; nothing was granted. Retry";
        // why: only presences were written.
        Err(BackendError::refusal(ErrorKind::Unavailable, "migrate", "phase", message))
    }

    /// Notes what was read just now; none: what is known has to do for another while.
    pub(super) fn found(&self, told: Option<Told>) {
        let now = self.stores.context.now();
        let mut state = self.state.lock();
        if let Some(phase) = told.map(|told| told.phase).or(state.phase.map(|(phase, _)| phase)) {
            state.phase = Some((phase, now));
        }
        if let Some(told) = told {
            state.is_final |= told.is_final;
            // A source that was restored from older data has a way back again, and that needs presences.
            state.lifted = told.lifted.max(state.lifted.filter(|_| told.lifted.is_some()));
        }
    }

    /// Registers in a phase, and reads the record again: whether it is still the same.
    async fn register(
        &self,
        phase: Phase,
        length: Duration,
        info: &HolderInfo,
    ) -> Result<bool, BackendError> {
        let (source, context) = (&self.stores.source, &self.stores.context);
        let ttl = self.ttl_for(length);
        let mut request = AcquireRequest::new(presence_name(phase), OwnerId::random(), ttl, context.now());
        request.holder_info = info.clone();
        let Attempt::Granted(grant) = source.acquire(&request).await? else {
            // Nobody else knows the name: it was met by an earlier attempt of the transport's.
            return Ok(false);
        };
        let until = valid_until(grant.anchor, ttl, grant.ttl, source.profile().margin);
        let is_same = self.read(false).await.map(|told| told.phase == phase);
        if !matches!(is_same, Ok(true)) {
            let gone = source.release(&ReleaseRequest::new(request.claim(), context.now())).await;
            // An answer that is missing costs the coordinator one ttl of waiting.
            drop(gone);
            return is_same;
        }
        let mut state = self.state.lock();
        let id = state.next;
        state.next += 1;
        state.present.insert(id, Present { phase, claim: request.claim(), ttl, until });
        state.current = Some(id);
        (state.phase, state.lifted) = (Some((phase, context.now())), None);
        Ok(true)
    }

    /// The ttl of a presence for leases of this length: long enough for another one that begins a while later. In whole
    /// seconds, so that the next presence has the same: some stores make a session for each ttl, and a renewal would
    /// have to wait for that.
    fn ttl_for(&self, length: Duration) -> Duration {
        let profile = self.stores.source.profile();
        let wanted = ((length + profile.margin) * 2).max(PRESENCE_MIN);
        let whole = Duration::from_secs(wanted.as_secs() + u64::from(wanted.subsec_nanos() > 0));
        whole.clamp(profile.ttl_min, profile.ttl_max)
    }

    /// Renews a presence for leases of this length: until when it lasts now.
    async fn extend(&self, id: u64, length: Duration) -> Result<BootTime, BackendError> {
        let source = &self.stores.source;
        let found = self.state.lock().present.get(&id).map(|p| (p.claim.clone(), p.ttl, p.until));
        let Some((claim, ttl, old)) = found else { return Ok(BootTime::ZERO) };
        let now = self.stores.context.now();
        let can_change = source.profile().ttl_change == TtlChange::InPlace;
        let ttl = if can_change { ttl.max(self.ttl_for(length)) } else { ttl };
        let renewal = Renewal::new(claim, ttl, now);
        // Over is over: the coordinator may have moved on.
        let answer = if now < old { source.renew(&[renewal]).await.pop() } else { None };
        let renewed = match answer {
            Some(Ok(RenewAnswer::Renewed { anchor, ttl: granted, .. })) => {
                Some(valid_until(anchor, ttl, granted, source.profile().margin))
            }
            Some(Err(e)) => return Err(e),
            Some(Ok(_)) | None => None,
        };
        let in_time = self.stores.context.now() < old;
        let mut state = self.state.lock();
        match renewed.filter(|_| in_time) {
            Some(until) => {
                if let Some(present) = state.present.get_mut(&id) {
                    (present.until, present.ttl) = (present.until.max(until), ttl);
                }
                Ok(until)
            }
            None => {
                state.present.remove(&id);
                state.current = state.current.filter(|current| *current != id);
                Ok(BootTime::ZERO)
            }
        }
    }

    /// Until when leases under a presence may be held, after it was renewed where `need` asks for it.
    pub(super) async fn lasts(&self, presence: Option<u64>, need: BootTime) -> BootTime {
        let Some(id) = presence else { return BootTime::MAX };
        let need = self.reachable(need);
        let until = self.state.lock().present.get(&id).map_or(BootTime::ZERO, |p| p.until);
        if until >= need || until == BootTime::ZERO {
            return until;
        }
        // Without an answer the old end stands.
        self.extend(id, need.since(self.stores.context.now())).await.unwrap_or(until)
    }

    /// Leaves the phases that no lease is held in any more.
    pub(super) async fn retire(&self) {
        let now = self.stores.context.now();
        let gone: Vec<Claim> = {
            let mut state = self.state.lock();
            if state.present.len() <= usize::from(state.current.is_some()) {
                return;
            }
            let State { present, held, current, .. } = &mut *state;
            held.retain(|_, held| held.until > now);
            let used = |id: &u64| Some(*id) == *current || held.values().any(|h| h.presence == Some(*id));
            let idle: Vec<u64> = present.keys().copied().filter(|id| !used(id)).collect();
            idle.iter().filter_map(|id| present.remove(id)).map(|p| p.claim).collect()
        };
        for claim in gone {
            // What stays behind ends with its ttl.
            drop(self.stores.source.release(&ReleaseRequest::new(claim, now)).await);
        }
    }

    pub(super) fn held(&self, claim: &Claim) -> Option<Held> {
        self.state.lock().held.get(&(claim.name.clone(), claim.owner)).cloned()
    }

    /// Changes what is known of a lease, if anything is.
    pub(super) fn update(&self, claim: &Claim, change: impl FnOnce(&mut Held)) {
        if let Some(held) = self.state.lock().held.get_mut(&(claim.name.clone(), claim.owner)) {
            change(held);
        }
    }

    pub(super) fn forget(&self, claim: &Claim) {
        self.state.lock().held.remove(&(claim.name.clone(), claim.owner));
    }

    /// Leaves at once where nothing is held.
    pub(super) async fn leave(&self) {
        self.state.lock().current = None;
        self.retire().await;
    }
}
