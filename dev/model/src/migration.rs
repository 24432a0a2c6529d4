//! A migration of one name: clients, strangers who know of no migration, and a coordinator that may stop anywhere.
//!
//! Every step of a client and of the coordinator is one transition: what a store does in one atomic step is atomic, and
//! nothing else. Nothing is obliged to happen, so every run contains all runs in which somebody died. A lock, or a
//! presence, whose client believes in it no more runs out at any later time.
//!
//! Two nets lie under each other. Clients that follow the migration are kept apart by their presences, and whoever uses
//! the source alone by its seal, which catches the others too. So each net is looked at without the other one, and each
//! rule of it is left out then: with both, nothing falls through one hole.

mod detached;

use std::collections::HashMap;

use leasehold_core::Token;
use leasehold_migrate::decide::{
    AcquireStep, Carry, Found, Goal, Locks, Move, OPENED_ABOVE, Phase, Seal, Side, Situation, Stage, Verdict,
    carry, detached_phase, epoch_without_source, floor_after_switch, next_move, next_step_in, reader_token,
    seal, verdict,
};
use stateright::{Model, Property};

use crate::walk;
use detached::COPY;
pub use detached::{Copying, Releasing};

/// Reached in every scope that shows anything.
const FINISHED: &str = "the fleet works on the target";

/// A rule that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mutant {
    /// The coordinator does not look where clients are.
    ClientsNotAwaited,
    /// A client does not read the record again after it has registered.
    NoSecondLook,
    /// A grant may outlive the presence that it was made under.
    GrantOutlivesPresence,
    /// A client that cannot read the record acts in the phase that it remembers.
    FailsOpen,
    /// The target is not lifted above the source before the switch.
    EpochNotRaised,
    /// The record is changed by whoever read the same stage, whatever happened in between.
    ComparedByStage,
    /// The source is not sealed.
    NotSealed,
    /// The switch does not wait for strangers who still hold names.
    StrangersNotAwaited,
    /// An owner who asks again after the switch keeps the target's token from before it.
    OldTokenKept,
    /// A lost source is given up before the leases are over that were held in it alone.
    GivenUpAtOnce,
    /// A source is given up that some clients still reach.
    GivenUpAlive,
    /// The target's epoch is raised at the start, and not at the seal.
    EpochRaisedAtStart,
    /// The target's token is returned without being written back to the source.
    NoWriteBack,
    /// The first client locks the target before the source.
    OppositeOrder,
    /// A coordinator raises the epoch by one from wherever it is when the call arrives.
    EpochChosenLate,
    /// The seal is the last token there is, and an abort lowers it.
    SealLowered,
    /// A sealed name is taken in the target without a look at who has it in the source.
    SourceNotInspected,
    /// A client passes a seal that an abort can still lift.
    AnySealPassed,
    /// The target's token is written back to a source that is not sealed yet.
    WrittenBackWhileDraining,
    /// An abort reopens a source that drains.
    DrainTakenBack,
    /// The start raises the source into the target's epoch.
    SourceRaisedAtStart,
    /// A client writes back every token of an epoch later than the source's.
    SharedEpochIgnored,
    /// A reader that joins readers from before the switch returns their token in the target.
    OldGroupTokenKept,
    /// A reader whose acquire spans the switch returns the source's token.
    ReaderMissesSwitch,
    /// The switch waits for no reader.
    NoReaderAwaited,
    /// The switch waits for every reader in the source, as if none followed the migration.
    EveryReaderAwaited,
    /// The switch does not copy a detached lease.
    DetachedNotCopied,
    /// The switch waits for the end of a detached lease.
    DetachedAwaited,
    /// The coordinator does not look at the source again after a copy.
    CopyNotChecked,
    /// A step relies on the copy that another one has made.
    OtherCopyKept,
    /// A coordinator that was overtaken still removes the copy that it finds.
    RemovalNotConfirmed,
    /// A coordinator that was overtaken leaves its copy.
    LateCopyKept,
    /// A release by token acts in the phase that it read before it released the source.
    ReleaseMissesStart,
}

/// Without the seal: presences alone keep clients apart.
pub const NO_SEAL: [Mutant; 2] = [Mutant::NotSealed, Mutant::StrangersNotAwaited];

impl Mutant {
    /// All of them.
    pub const ALL: [Mutant; 33] = [
        Mutant::ClientsNotAwaited,
        Mutant::NoSecondLook,
        Mutant::GrantOutlivesPresence,
        Mutant::FailsOpen,
        Mutant::EpochNotRaised,
        Mutant::ComparedByStage,
        Mutant::NotSealed,
        Mutant::StrangersNotAwaited,
        Mutant::OldTokenKept,
        Mutant::GivenUpAtOnce,
        Mutant::GivenUpAlive,
        Mutant::EpochRaisedAtStart,
        Mutant::NoWriteBack,
        Mutant::OppositeOrder,
        Mutant::EpochChosenLate,
        Mutant::SealLowered,
        Mutant::SourceNotInspected,
        Mutant::AnySealPassed,
        Mutant::WrittenBackWhileDraining,
        Mutant::DrainTakenBack,
        Mutant::SourceRaisedAtStart,
        Mutant::SharedEpochIgnored,
        Mutant::OldGroupTokenKept,
        Mutant::ReaderMissesSwitch,
        Mutant::NoReaderAwaited,
        Mutant::EveryReaderAwaited,
        Mutant::DetachedNotCopied,
        Mutant::DetachedAwaited,
        Mutant::CopyNotChecked,
        Mutant::OtherCopyKept,
        Mutant::RemovalNotConfirmed,
        Mutant::LateCopyKept,
        Mutant::ReleaseMissesStart,
    ];
}

/// How much may happen.
#[derive(Clone, Copy, Debug)]
pub struct Scope {
    /// Clients that follow the migration.
    pub clients: u8,
    /// Clients that know the source alone.
    pub strangers: u8,
    /// One bit for each client that takes read locks. Strangers are numbered after the others.
    pub readers: u8,
    /// Readers never end a lock that they hold.
    pub readers_stay: bool,
    /// One bit for each client that takes detached leases.
    pub detached: u8,
    /// A detached lease never ends.
    pub detached_stay: bool,
    /// Attempts of each client.
    pub attempts: u8,
    /// Steps that coordinators begin, together; [`Scope::ENDLESS`]: any number.
    pub steps: u8,
    /// How many of them towards an abort.
    pub aborts: u8,
    /// Coordinators.
    pub coordinators: u8,
    /// Attempts whose answers are lost, and whose owner asks again.
    pub repeats: u8,
    /// The source may be lost for good, and given up then.
    pub is_lossy: bool,
    /// How coordinators may finish: by sealing first (true), or by a drain (false).
    pub over_strangers: &'static [bool],
    /// The target's epoch at the outset; the source's is 0.
    pub target_epoch: u64,
    /// Rules that are left out.
    pub without: &'static [Mutant],
}

/// An attempt: client, and which one of its attempts.
type Owner = (u8, u8);
/// The owner of the grant that overlapping readers share.
const GROUP: Owner = (u8::MAX, 0);

/// The name in one store. Its floor is the last token that was issued, or was imposed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Store {
    lock: Option<(Owner, Token)>,
    floor: Option<Token>,
    /// One bit for each member of the group.
    readers: u8,
}

impl Store {
    /// One atomic acquire.
    fn acquire(&mut self, owner: Owner, floor: Option<Token>) -> Option<Token> {
        match self.lock {
            Some((holder, _)) if holder != owner => return None,
            // The same owner asks again: the same token, unless the floor forbids it.
            Some((_, token)) if floor < Some(token) => return Some(token),
            _ => {}
        }
        // A sealed store has no larger token.
        let token = Token::next(self.floor, 0, floor).ok()?;
        *self = Store { lock: Some((owner, token)), floor: Some(token), readers: 0 };
        Some(token)
    }

    /// Starts or joins the group. A seal stops only the former: the reader may have got its slot before.
    fn read(&mut self, (c, _): Owner, floor: Option<Token>) -> Option<Token> {
        let token = self.acquire(GROUP, floor.filter(|_| self.readers == 0))?;
        self.readers |= 1 << c;
        Some(token)
    }

    fn release(&mut self, owner: Owner) {
        self.readers &= !(1 << owner.0);
        self.lock =
            self.lock.filter(|(holder, _)| *holder != owner && (*holder != GROUP || self.readers != 0));
    }

    fn epoch(&self) -> u64 {
        self.floor.map_or(0, Token::epoch)
    }

    fn is_sealed(&self) -> bool {
        self.floor.is_some_and(|floor| floor.native() == Token::NATIVE_MAX)
    }

    fn lift(&mut self, epoch: u64) {
        self.floor = self.floor.max(Token::from_parts(epoch, 0).ok());
    }
}

/// Where a client is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum At {
    /// Nowhere.
    Away,
    /// It has read the record.
    Read(Phase),
    /// It is present, and has not read again.
    Registered(Phase),
    /// It may act, and does.
    Acting(Phase, Locks),
    /// It believes that it holds the name.
    Holding(Phase, Token),
    /// The same, and it is present in the next phase too.
    Carrying(Phase, Token, Phase),
    /// It ends its detached lease with this token.
    Releasing(Token, Releasing),
}

/// A client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Client {
    at: At,
    attempt: u8,
    /// The phase it acted in last.
    last: Option<Phase>,
    /// It has read that the source drains, and the epoch of the target's own grants.
    draining: Option<u64>,
    is_stranger: bool,
}

/// A coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Coordinator {
    /// It has not begun, or has died.
    Idle,
    /// It has read the record, stage and epoch, and shut out those before it: true until somebody does that to it.
    Began(bool, (Stage, u64), Goal),
    /// It has decided, and sees to the copy of a detached lease first.
    Copying(bool, (Stage, u64), Move, Copying),
    /// It has looked, and decided.
    Decided(bool, (Stage, u64), Move),
    /// It has done what comes before the record is written.
    Prepared(bool, Stage, (Stage, u64)),
    /// It has written that the source is sealed after this epoch, and has to see to it.
    Sealing(u64),
}

impl Coordinator {
    fn shut_out(&mut self) {
        match self {
            Coordinator::Began(may_write, ..)
            | Coordinator::Copying(may_write, ..)
            | Coordinator::Decided(may_write, ..)
            | Coordinator::Prepared(may_write, ..) => *may_write = false,
            Coordinator::Idle | Coordinator::Sealing(_) => {}
        }
    }
}

/// Everything.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    source: Store,
    target: Store,
    stage: Stage,
    epoch: u64,
    is_final: bool,
    /// Steps that were begun, where they are counted.
    begun: u8,
    aborts: u8,
    repeats: u8,
    /// The source is lost.
    is_lost: bool,
    /// The target was told that clients lock it, and maybe not that they do not any more.
    is_joined: bool,
    clients: Vec<Client>,
    coordinators: Vec<Coordinator>,
    /// Whether there are presences that nobody relies on any more, by phase.
    ghosts: [bool; 3],
    highest: Option<Token>,
    /// The highest token of a writer.
    written: Option<Token>,
    /// A grant whose token was not above all before it that it excludes.
    went_back: bool,
    /// The detached lease whose release has succeeded last.
    released: Option<Token>,
    /// A coordinator was overtaken, and then died before it could take its copy back.
    is_copy_abandoned: bool,
}

impl State {
    /// An epoch above those of both stores, if one is left.
    fn unused_epoch(&self) -> Option<u64> {
        Some(self.source.epoch().max(self.target.epoch()) + 1).filter(|epoch| *epoch <= Token::EPOCH_MAX)
    }
}

/// What may happen next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// A client reads the record; the source may not answer.
    Read(u8, bool),
    /// It registers.
    Register(u8),
    /// It reads again.
    ReadAgain(u8),
    /// It takes the next step of an acquire.
    Step(u8),
    /// It releases, or gives up: its locks are gone, or run out later.
    End(u8, bool),
    /// Nothing is heard of what it asked for: it begins anew, as the same owner.
    Repeat(u8),
    /// It leaves its phase.
    Leave(u8),
    /// A holder arrives in the phase that the record has.
    Follow(u8),
    /// It carries its lease there.
    Carry(u8),
    /// It takes the next step of a release by token.
    Release(u8),
    /// A stranger takes the name.
    Strange(u8),
    /// A lock that nobody believes in runs out.
    Expire(bool),
    /// So does a presence.
    Vanish(u8),
    /// A coordinator reads the record.
    Begin(u8, Goal),
    /// It looks and decides.
    Decide(u8),
    /// It takes the next step with the copy of a detached lease.
    Copy(u8),
    /// It does what comes before the record is written.
    Prepare(u8),
    /// It writes.
    Commit(u8),
    /// While the source drains, a grant of another name lifts all of the target.
    Spill,
    /// The source is lost for good.
    Lose,
    /// An operator says so, and the target goes on alone.
    GiveUp,
}

impl Scope {
    /// Steps are not counted.
    pub const ENDLESS: u8 = u8::MAX;

    /// Two clients, one attempt each, one pass.
    pub const SMALL: Scope = Scope {
        clients: 2,
        strangers: 0,
        readers: 0,
        readers_stay: false,
        detached: 0,
        detached_stay: false,
        attempts: 1,
        steps: 4,
        aborts: 0,
        coordinators: 1,
        repeats: 0,
        is_lossy: false,
        over_strangers: &[true],
        target_epoch: 0,
        without: &[],
    };

    fn lacks(&self, mutant: Mutant) -> bool {
        self.without.contains(&mutant)
    }

    fn is_reader(&self, c: usize) -> bool {
        self.readers & (1 << c) != 0
    }

    fn lock(&self, store: &mut Store, owner: Owner, floor: Option<Token>) -> Option<Token> {
        if self.is_reader(owner.0.into()) { store.read(owner, floor) } else { store.acquire(owner, floor) }
    }

    /// Whether a client relies on its lock in a store.
    fn believes(client: &Client, is_source: bool) -> bool {
        match client.at {
            At::Away | At::Read(_) | At::Registered(_) | At::Releasing(..) => false,
            At::Acting(_, locks) => if is_source { locks.source } else { locks.target }.is_some(),
            At::Holding(..) | At::Carrying(..) => true,
        }
    }

    /// The members of a store's group that rely on it.
    fn live_readers(state: &State, store: &Store, is_source: bool) -> u8 {
        let live = state.clients.iter().enumerate().filter(|(_, client)| Self::believes(client, is_source));
        store.readers & live.fold(0, |all, (c, _)| all | (1 << c))
    }

    fn read(&self, state: &State, source_answers: bool) -> Option<Phase> {
        let source = if source_answers && !state.is_lost { Found::Is(state.stage) } else { Found::Nothing };
        match verdict(source, Some(Found::Is(state.is_final))) {
            Verdict::Act(phase) => Some(phase),
            Verdict::AskTarget | Verdict::Closed => None,
        }
    }

    /// One step of an acquire.
    fn step(&self, state: &mut State, c: usize, phase: Phase, mut locks: Locks) {
        let owner = (c as u8, state.clients[c].attempt);
        let draining = state.clients[c].draining;
        let is_opposite = self.lacks(Mutant::OppositeOrder) && c == 0 && phase == Phase::Both;
        // A client's own copy is at most this. A lower one only adds write-backs, which `SharedEpochIgnored` explores.
        let shared_epoch = match state.is_lost || self.lacks(Mutant::SharedEpochIgnored) {
            true => 0,
            false => state.epoch - u64::from(state.stage == Stage::Target),
        };
        let is_detached = self.is_detached(owner.0);
        let locking = if is_detached { detached_phase(phase) } else { phase };
        let step = match next_step_in(locking, &locks, shared_epoch) {
            _ if is_opposite && locks.target.is_none() => AcquireStep::Lock(Side::Target),
            AcquireStep::WriteBack { token, .. } if self.lacks(Mutant::NoWriteBack) => {
                AcquireStep::Grant(token)
            }
            step => step,
        };
        match step {
            AcquireStep::Lock(Side::Source)
            | AcquireStep::WriteBack { .. }
            | AcquireStep::InspectSource
            | AcquireStep::ReadRecord
                if state.is_lost =>
            {
                return;
            }
            // Some stores tell of their seal before they look at the name.
            AcquireStep::Lock(Side::Source) if draining.is_some() && state.source.is_sealed() => {
                locks.seal = Seal::Met
            }
            AcquireStep::Lock(Side::Source) => match self.lock(&mut state.source, owner, None) {
                None => return,
                token => locks.source = token,
            },
            AcquireStep::InspectSource => {
                let own = if self.is_reader(c) { GROUP } else { owner };
                let is_taken = state.source.lock.is_some_and(|(holder, _)| holder != own);
                if is_taken && !self.lacks(Mutant::SourceNotInspected) {
                    return;
                }
                locks.seal = Seal::Passed;
            }
            AcquireStep::ReadRecord if self.is_reader(c) => {
                let is_missed = self.lacks(Mutant::ReaderMissesSwitch);
                locks.reread_by_reader(if is_missed { Phase::Both } else { state.stage.phase() });
            }
            AcquireStep::ReadRecord => {
                let is_draining = state.stage == Stage::Draining;
                locks.is_still_draining = Some(is_draining && !self.lacks(Mutant::WrittenBackWhileDraining));
            }
            AcquireStep::Lock(Side::Target) => {
                let phase = locks.seal.phase(phase);
                let lifted = Token::from_parts(draining.unwrap_or(state.epoch), 0)
                    .ok()
                    .filter(|_| phase == Phase::Target);
                // Without an epoch of its own the target has no such floor either.
                let is_told = !self.lacks(Mutant::OldTokenKept) && !self.lacks(Mutant::EpochNotRaised);
                let floor = floor_after_switch(phase, lifted).filter(|_| is_told);
                match self.lock(&mut state.target, owner, floor) {
                    None => return,
                    token => locks.target = token,
                }
            }
            AcquireStep::WriteBack { token, .. } => {
                locks.written_back = true;
                if state.source.lock.is_some_and(|(holder, _)| holder == owner) {
                    state.source.floor = state.source.floor.max(Some(token));
                }
            }
            AcquireStep::Grant(mut token) => {
                if self.is_reader(c) {
                    let lifted = Token::from_parts(draining.unwrap_or(state.epoch), 0).ok();
                    let lifted = lifted.filter(|_| !self.lacks(Mutant::OldGroupTokenKept));
                    token = reader_token(token, locks.seal.phase(phase), lifted);
                    state.went_back |= Some(token) <= state.written;
                } else {
                    state.went_back |= Some(token) <= state.highest;
                    // Only readers are compared with it, and it would multiply the states of scopes without them.
                    state.written = state.written.max((self.readers != 0).then_some(token));
                }
                state.highest = state.highest.max(Some(token));
                // As in the target, a detached lease has no presence, and its holder follows nowhere.
                let phase = if is_detached { Phase::Target } else { locks.seal.phase(phase) };
                state.clients[c].at = At::Holding(phase, token);
                return;
            }
        }
        state.clients[c].at = At::Acting(phase, locks);
    }

    /// The first phase in which the client believes something, and those in which it is present.
    fn presences(state: &State) -> Vec<Phase> {
        let mut present = Vec::new();
        for client in state.clients.iter().filter(|client| !client.is_stranger && client.draining.is_none()) {
            match client.at {
                At::Registered(phase) | At::Acting(phase, _) | At::Holding(phase, _) => present.push(phase),
                At::Carrying(phase, _, next) => present.extend([phase, next]),
                At::Away | At::Read(_) | At::Releasing(..) => {}
            }
        }
        for (phase, is_there) in Phase::ALL.into_iter().zip(state.ghosts) {
            present.extend(is_there.then_some(phase));
        }
        // In the target nobody has to be present.
        present.retain(|phase| *phase != Phase::Target);
        present
    }

    fn decide(&self, state: &State, stage: Stage, goal: Goal) -> Move {
        let mut present = Self::presences(state);
        if self.lacks(Mutant::ClientsNotAwaited) {
            present.clear();
        }
        if self.lacks(Mutant::DrainTakenBack) && (goal, stage) == (Goal::Abort, Stage::Draining) {
            return Move::Open;
        }
        let holder = |store: &Store| store.lock.map(|(owner, _)| owner);
        let is_stranger = match holder(&state.source) {
            Some(GROUP) if self.lacks(Mutant::NoReaderAwaited) => false,
            Some(GROUP) => {
                self.lacks(Mutant::EveryReaderAwaited) || state.source.readers >> self.clients != 0
            }
            Some((c, _)) if self.is_detached(c) => self.lacks(Mutant::DetachedAwaited),
            here => here.is_some() && here != holder(&state.target),
        };
        let strangers = usize::from(is_stranger && !self.lacks(Mutant::StrangersNotAwaited));
        // Nobody raises an epoch by hand here, and the protocol must not need that check.
        next_move(goal, &Situation { stage, present: &present, strangers, is_seal_broken: false })
    }

    /// What has to be done before the record is written, and what is written then.
    fn prepare(&self, state: &mut State, epoch: u64, next: Move) -> Option<(Stage, u64)> {
        Some(match next {
            Move::Seal if self.lacks(Mutant::EpochRaisedAtStart) => (Stage::Sealed, epoch),
            Move::ToBoth => {
                if self.lacks(Mutant::EpochRaisedAtStart) {
                    // The switch asks for this same epoch, and so changes nothing.
                    state.target.lift(epoch + 1);
                }
                if self.lacks(Mutant::SourceRaisedAtStart) {
                    state.source.lift(state.target.epoch());
                }
                state.is_joined = true;
                if self.lacks(Mutant::EpochRaisedAtStart) {
                    return Some((Stage::Both, epoch));
                }
                state.target.lift(state.source.epoch());
                (Stage::Both, epoch.max(state.target.epoch()))
            }
            Move::BackToSource => (Stage::Source, epoch),
            Move::Seal | Move::Drain => {
                let to = if next == Move::Seal { Stage::Sealed } else { Stage::Draining };
                if self.steps == Self::ENDLESS {
                    // Each coordinator that dies here would lift them once more, and the states had no end.
                    return Some((to, epoch));
                }
                let epoch = if self.lacks(Mutant::EpochChosenLate) { state.unused_epoch()? } else { epoch };
                // An abort is possible until `draining` is written, so a drain leaves the source's epoch alone.
                if next == Move::Seal {
                    state.source.lift(epoch);
                }
                state.target.lift(epoch - u64::from(next == Move::Drain));
                (to, epoch)
            }
            Move::Switch => {
                if !self.lacks(Mutant::EpochNotRaised) {
                    state.target.lift(epoch + 1);
                }
                (Stage::Target, epoch + 1)
            }
            Move::Open => (Stage::Opening, epoch + OPENED_ABOVE),
            Move::Opened => {
                if self.lacks(Mutant::SealLowered) && state.source.is_sealed() {
                    state.source.floor = None;
                }
                state.source.lift(epoch);
                (Stage::Both, epoch)
            }
            Move::Final | Move::WaitForClients | Move::WaitForStrangers | Move::TooLate | Move::Done => {
                return None;
            }
        })
    }

    fn seal(&self, state: &mut State, epoch: u64) {
        if self.lacks(Mutant::SealLowered) {
            state.source.floor = Some(Token::LAST);
        } else if !self.lacks(Mutant::NotSealed) {
            state.source.floor = state.source.floor.max(seal(epoch));
        }
    }
}

impl Model for Scope {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let client =
            |is_stranger| Client { at: At::Away, attempt: 0, last: None, draining: None, is_stranger };
        let mut clients = vec![client(false); usize::from(self.clients)];
        clients.extend(vec![client(true); usize::from(self.strangers)]);
        vec![State {
            source: Store::default(),
            target: Store { floor: Token::from_parts(self.target_epoch, 0).ok(), ..Store::default() },
            stage: Stage::Source,
            epoch: 0,
            is_final: false,
            begun: 0,
            aborts: 0,
            repeats: 0,
            is_lost: false,
            is_joined: false,
            clients,
            coordinators: vec![Coordinator::Idle; usize::from(self.coordinators)],
            ghosts: [false; 3],
            highest: None,
            written: None,
            went_back: false,
            released: None,
            is_copy_abandoned: false,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (c, client) in (0u8..).zip(&state.clients) {
            let may_try = client.attempt < self.attempts;
            match client.at {
                At::Away if client.is_stranger => actions.extend(may_try.then_some(Action::Strange(c))),
                At::Away if may_try => actions.extend([Action::Read(c, true), Action::Read(c, false)]),
                At::Away => {}
                At::Read(_) => actions.push(Action::Register(c)),
                At::Registered(_) => actions.push(Action::ReadAgain(c)),
                At::Acting(_, locks) => {
                    if may_try {
                        actions.push(Action::Step(c));
                    }
                    if locks.is_any() {
                        actions.extend([Action::End(c, true), Action::End(c, false)]);
                        // An owner who asks for a detached lease again releases it first.
                        let may_repeat = state.repeats < self.repeats && !self.is_detached(c);
                        actions.extend(may_repeat.then_some(Action::Repeat(c)));
                    } else {
                        actions.push(Action::Leave(c));
                    }
                }
                At::Holding(phase, _) => {
                    let stays = (self.readers_stay && self.is_reader(c.into()))
                        || (self.detached_stay && self.is_detached(c));
                    if !stays {
                        actions.extend([Action::End(c, true), Action::End(c, false)]);
                    }
                    if !client.is_stranger && phase != state.stage.phase() && phase != Phase::Target {
                        actions.push(Action::Follow(c));
                    }
                    if self.lacks(Mutant::GrantOutlivesPresence) && phase != Phase::Target {
                        actions.push(Action::Leave(c));
                    }
                }
                At::Carrying(..) => actions.push(Action::Carry(c)),
                At::Releasing(..) => actions.push(Action::Release(c)),
            }
        }
        for (is_source, store) in [(true, &state.source), (false, &state.target)] {
            let believed = store.lock.is_some_and(|owner| match owner.0 {
                GROUP => Self::live_readers(state, store, is_source) == store.readers,
                (COPY, _) => self.detached_tokens(state).any(|token| token == owner.1),
                (c, attempt) => {
                    let client = &state.clients[usize::from(c)];
                    client.attempt == attempt && Self::believes(client, is_source)
                }
            });
            if store.lock.is_some() && !believed {
                actions.push(Action::Expire(is_source));
            }
        }
        actions.extend(
            (0u8..)
                .zip(state.ghosts)
                .filter(|(_, is_there)| *is_there)
                .map(|(phase, _)| Action::Vanish(phase)),
        );
        actions.extend((state.stage == Stage::Draining).then_some(Action::Spill));
        if self.is_lossy {
            // Leases that are held in the source alone are over by then.
            let is_alone = |client: &Client| match client.at {
                At::Holding(phase, _) | At::Carrying(phase, _, _) => phase == Phase::Source,
                At::Acting(phase, locks) => phase == Phase::Source && locks.is_any(),
                At::Away | At::Read(_) | At::Registered(_) | At::Releasing(..) => false,
            };
            let is_in_source = |token| state.source.lock.is_some_and(|(_, held)| held == token);
            let is_over = self.lacks(Mutant::GivenUpAtOnce)
                || !(state.clients.iter().any(is_alone) || self.detached_tokens(state).any(is_in_source));
            actions.extend((!state.is_lost).then_some(Action::Lose));
            let is_gone = state.is_lost || self.lacks(Mutant::GivenUpAlive);
            if is_gone && state.is_joined && !state.is_final && is_over {
                actions.push(Action::GiveUp);
            }
        }
        for (k, coordinator) in (0u8..).zip(&state.coordinators).filter(|_| !state.is_lost) {
            if state.begun < self.steps {
                let finish = |&over_strangers: &bool| Action::Begin(k, Goal::Finish { over_strangers });
                actions.extend(self.over_strangers.iter().map(finish));
                if state.aborts < self.aborts {
                    actions.push(Action::Begin(k, Goal::Abort));
                }
            }
            actions.extend(match coordinator {
                Coordinator::Idle => None,
                Coordinator::Began(..) => Some(Action::Decide(k)),
                Coordinator::Copying(..) => Some(Action::Copy(k)),
                Coordinator::Decided(..) => Some(Action::Prepare(k)),
                Coordinator::Prepared(..) | Coordinator::Sealing(_) => Some(Action::Commit(k)),
            });
        }
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        match action {
            Action::Read(c, source_answers) => {
                let client = &mut state.clients[usize::from(c)];
                let phase = self.read(before, source_answers);
                let is_passed = before.stage == Stage::Draining
                    || (before.stage == Stage::Sealed && self.lacks(Mutant::AnySealPassed));
                client.draining = (is_passed && phase == Some(Phase::Both)).then_some(before.epoch + 1);
                client.at = match phase {
                    Some(phase) if client.draining.is_some() => At::Acting(phase, Locks::default()),
                    Some(Phase::Target) => At::Acting(Phase::Target, Locks::default()),
                    Some(phase) => At::Read(phase),
                    None if self.lacks(Mutant::FailsOpen) => At::Acting(client.last?, Locks::default()),
                    None => return None,
                };
            }
            Action::Register(c) => {
                let client = &mut state.clients[usize::from(c)];
                let At::Read(phase) = client.at else { return None };
                if before.is_lost {
                    return None;
                }
                // A presence is a lease of the source, which may be sealed.
                if before.source.is_sealed() {
                    client.at = At::Away;
                } else if self.lacks(Mutant::NoSecondLook) {
                    (client.at, client.last) = (At::Acting(phase, Locks::default()), Some(phase));
                } else {
                    client.at = At::Registered(phase);
                }
            }
            Action::ReadAgain(c) => {
                let client = &mut state.clients[usize::from(c)];
                let At::Registered(phase) = client.at else { return None };
                if self.read(before, true) == Some(phase) {
                    (client.at, client.last) = (At::Acting(phase, Locks::default()), Some(phase));
                } else {
                    client.at = At::Away;
                    state.ghosts[phase as usize] = true;
                }
            }
            Action::Step(c) => {
                let At::Acting(phase, locks) = state.clients[usize::from(c)].at else { return None };
                self.step(&mut state, usize::from(c), phase, locks);
            }
            Action::End(c, releases) if self.is_detached(c) => state.end_detached(c, releases)?,
            Action::Release(c) => self.release_by_token(&mut state, c)?,
            Action::Copy(k) => self.copy(&mut state, k)?,
            Action::End(c, releases) => {
                let client = &mut state.clients[usize::from(c)];
                let owner = (c, client.attempt);
                client.attempt += 1;
                client.at = match client.at {
                    _ if client.is_stranger => At::Away,
                    _ if client.draining.is_some() => At::Acting(Phase::Both, Locks::default()),
                    At::Acting(phase, _) | At::Holding(phase, _) => At::Acting(phase, Locks::default()),
                    _ => return None,
                };
                if releases {
                    state.source.release(owner);
                    state.target.release(owner);
                }
            }
            Action::Repeat(c) => {
                let client = &mut state.clients[usize::from(c)];
                let At::Acting(phase, _) = client.at else { return None };
                client.at = At::Away;
                state.repeats += 1;
                state.ghosts[phase as usize] |= client.draining.take().is_none() && phase != Phase::Target;
            }
            Action::Leave(c) => {
                let client = &mut state.clients[usize::from(c)];
                match client.at {
                    At::Acting(phase, _) => {
                        client.at = At::Away;
                        state.ghosts[phase as usize] |=
                            client.draining.take().is_none() && phase != Phase::Target;
                    }
                    // The mutant: still believing, and not seen any more.
                    At::Holding(_, token) => client.at = At::Holding(Phase::Target, token),
                    _ => return None,
                }
            }
            Action::Follow(c) => {
                let client = &mut state.clients[usize::from(c)];
                let At::Holding(phase, token) = client.at else { return None };
                let next = self.read(before, true)?;
                if next != Phase::Target && (before.is_lost || before.source.is_sealed()) {
                    return None;
                }
                (client.at, client.draining) = (At::Carrying(phase, token, next), None);
            }
            Action::Carry(c) => {
                let client = state.clients[usize::from(c)];
                let At::Carrying(held, token, next) = client.at else { return None };
                let owner = (c, client.attempt);
                let arrived = match carry(held, next) {
                    Carry::Keep => held,
                    Carry::Add(_) => {
                        self.lock(&mut state.target, owner, None)?;
                        Phase::Both
                    }
                    Carry::Drop(Side::Source) => {
                        state.source.release(owner);
                        Phase::Target
                    }
                    Carry::Drop(Side::Target) => {
                        state.target.release(owner);
                        Phase::Source
                    }
                };
                state.clients[usize::from(c)].at = At::Holding(arrived, token);
                if arrived != next {
                    state.clients[usize::from(c)].at = At::Carrying(arrived, token, next);
                }
            }
            Action::Strange(_) if before.is_lost || before.source.is_sealed() => return None,
            Action::Strange(c) => {
                let token =
                    self.lock(&mut state.source, (c, before.clients[usize::from(c)].attempt), None)?;
                let locks = Locks { source: Some(token), ..Locks::default() };
                self.step(&mut state, usize::from(c), Phase::Source, locks);
            }
            Action::Expire(is_source) => {
                let store = if is_source { &mut state.source } else { &mut state.target };
                store.readers = Self::live_readers(before, store, is_source);
                store.lock = store.lock.filter(|_| store.readers != 0);
            }
            Action::Vanish(phase) => state.ghosts[usize::from(phase)] = false,
            Action::Spill => state.target.lift(state.epoch + 1),
            Action::Lose => state.is_lost = true,
            Action::GiveUp => {
                state.epoch = epoch_without_source(state.target.epoch() + 1);
                state.target.lift(state.epoch);
                state.is_final = true;
            }
            Action::Begin(k, goal) => {
                state.begun += u8::from(self.steps != Self::ENDLESS);
                state.aborts += u8::from(goal == Goal::Abort);
                state.is_copy_abandoned |= state.coordinators[usize::from(k)].has_late_copy();
                state.coordinators.iter_mut().for_each(Coordinator::shut_out);
                state.coordinators[usize::from(k)] =
                    Coordinator::Began(true, (state.stage, state.epoch), goal);
            }
            Action::Decide(k) => {
                let Coordinator::Began(may_write, read, goal) = before.coordinators[usize::from(k)] else {
                    return None;
                };
                if matches!((goal, read.0), (Goal::Finish { .. }, Stage::Sealed | Stage::Draining)) {
                    self.seal(&mut state, read.1);
                }
                let next = self.decide(&state, read.0, goal);
                let mut read = read;
                if matches!(next, Move::Seal | Move::Drain) {
                    // The epoch is chosen now, and confirmed by the record's version. It may reach the stores at any time.
                    let epoch = state.unused_epoch().filter(|_| may_write)?;
                    if self.steps != Self::ENDLESS && !self.lacks(Mutant::EpochRaisedAtStart) {
                        read.1 = epoch;
                    }
                }
                state.coordinators[usize::from(k)] = match next {
                    Move::Switch | Move::BackToSource if self.detached != 0 => {
                        Coordinator::Copying(may_write, read, next, Copying::List)
                    }
                    _ => Coordinator::Decided(may_write, read, next),
                };
            }
            Action::Prepare(k) => {
                let Coordinator::Decided(may_write, (stage, epoch), next) =
                    before.coordinators[usize::from(k)]
                else {
                    return None;
                };
                state.coordinators[usize::from(k)] = match self.prepare(&mut state, epoch, next) {
                    Some(to) => Coordinator::Prepared(may_write, stage, to),
                    None => Coordinator::Idle,
                };
                if next == Move::Final {
                    state.source.lock.take_if(|((c, _), _)| self.is_detached(*c));
                    state.is_final = true;
                }
            }
            Action::Commit(k) => {
                let coordinator = &mut state.coordinators[usize::from(k)];
                match std::mem::replace(coordinator, Coordinator::Idle) {
                    Coordinator::Prepared(may_write, stage, to) => {
                        let by_stage = self.lacks(Mutant::ComparedByStage) && state.stage == stage;
                        if by_stage || may_write {
                            (state.stage, state.epoch) = to;
                            if to.0 == Stage::Sealed {
                                *coordinator = Coordinator::Sealing(to.1);
                            }
                        }
                    }
                    Coordinator::Sealing(epoch) => self.seal(&mut state, epoch),
                    _ => return None,
                }
            }
        }
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        /// The tokens of the readers that hold the name, or of the writers.
        fn tokens(scope: &Scope, state: &State, of_readers: bool) -> impl Iterator<Item = Token> {
            let clients =
                state.clients.iter().enumerate().filter(move |(c, _)| scope.is_reader(*c) == of_readers);
            clients.filter_map(|(_, client)| match client.at {
                At::Holding(_, token) | At::Carrying(_, token, _) => Some(token),
                _ => None,
            })
        }
        vec![
            Property::always("one holder", |scope: &Scope, state: &State| {
                tokens(scope, state, false).count() + tokens(scope, state, true).take(1).count() <= 1
            }),
            Property::always("tokens rise", |_, state: &State| !state.went_back),
            Property::always("the holder has the highest token", |scope: &Scope, state: &State| {
                tokens(scope, state, false).all(|token| Some(token) == state.highest)
            }),
            // Otherwise a source that loses its data after an abort would restart below its own tokens.
            Property::always("an abort leaves the source's epoch alone", |scope: &Scope, state: &State| {
                let may_abort = matches!(state.stage, Stage::Source | Stage::Both);
                !may_abort || scope.over_strangers.contains(&true) || state.source.epoch() == 0
            }),
            Property::always("no wait cycle", |_, state: &State| {
                let has_only = |stores: (bool, bool)| {
                    state.clients.iter().any(|client| match client.at {
                        At::Acting(Phase::Both, locks) => {
                            (locks.source.is_some(), locks.target.is_some()) == stores
                        }
                        _ => false,
                    })
                };
                !(has_only((true, false)) && has_only((false, true)))
            }),
            Property::always("a detached lease is where clients look for it", Scope::shows_detached),
            Property::always("a release or an abort leaves no copy", |_, state: &State| {
                !state.has_stray_copy()
            }),
            // What is never reached proves nothing.
            Property::sometimes(FINISHED, |_, state: &State| {
                state.is_final && state.clients.iter().any(|c| matches!(c.at, At::Holding(Phase::Target, _)))
            }),
        ]
    }
}

/// Walks through everything that a scope allows. How many states there are, or what is violated and the way there.
///
/// # Errors
/// The properties that do not hold, each with the shortest run that breaks it.
pub fn check(scope: Scope) -> Result<usize, String> {
    walk(scope, FINISHED, scope.without.is_empty())
}

/// Walks through everything that a scope allows, and back from where the target is final. How many states there are, or one
/// from which nobody gets there any more.
///
/// # Errors
/// Such a state.
pub fn can_always_finish(scope: Scope) -> Result<usize, String> {
    let mut numbers: HashMap<State, usize> = HashMap::new();
    let (mut states, mut before) = (Vec::new(), Vec::<Vec<usize>>::new());
    let mut number = |state: State, states: &mut Vec<State>, before: &mut Vec<Vec<usize>>| {
        *numbers.entry(state).or_insert_with_key(|state| {
            states.push(state.clone());
            before.push(Vec::new());
            states.len() - 1
        })
    };
    for state in scope.init_states() {
        number(state, &mut states, &mut before);
    }
    let mut at = 0;
    while let Some(state) = states.get(at).cloned() {
        let mut actions = Vec::new();
        scope.actions(&state, &mut actions);
        for next in actions.into_iter().filter_map(|action| scope.next_state(&state, action)) {
            let next = number(next, &mut states, &mut before);
            before[next].push(at);
        }
        at += 1;
    }
    let mut leads_there: Vec<bool> = states.iter().map(|state| state.is_final).collect();
    let mut open: Vec<usize> = (0..states.len()).filter(|at| leads_there[*at]).collect();
    while let Some(at) = open.pop() {
        for earlier in std::mem::take(&mut before[at]) {
            if !std::mem::replace(&mut leads_there[earlier], true) {
                open.push(earlier);
            }
        }
    }
    match leads_there.iter().position(|leads| !leads) {
        None => Ok(states.len()),
        Some(stuck) => Err(format!("{scope:?}: no way on from {:?}", states[stuck])),
    }
}
