//! The decision logic of a migration, as pure functions without I/O.
//!
//! The backend, the coordinator and the model checker call these same functions. Each rule names the failure that it prevents.

use std::time::Duration;

use leasehold_core::Token;
use leasehold_core::backend::BootTime;
pub use leasehold_core::backend::guard::{Phase, Side, Stage};

/// The result of reading one store's part of the migration record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Found<T> {
    /// The store did not respond.
    Nothing,
    /// The store has no record.
    Missing,
    /// A record.
    Is(T),
}

impl<T> Found<T> {
    pub(super) fn map<U>(&self, f: impl FnOnce(&T) -> U) -> Found<U> {
        match self {
            Found::Nothing => Found::Nothing,
            Found::Missing => Found::Missing,
            Found::Is(found) => Found::Is(f(found)),
        }
    }
}

/// What the record permits a client to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// Act in this phase.
    Act(Phase),
    /// Read the target's part too.
    AskTarget,
    /// Grant nothing: the stage is unknown.
    Closed,
}

/// The phase that a client may act in. `target` is whether the target records the migration as final; `None`
/// if it has not been read.
///
/// The source's record is authoritative until the target says `final`. Using whichever copy is readable would
/// be unsafe: a client that read a stale copy would lock one store while the other clients use the other.
pub fn verdict(source: Found<Stage>, target: Option<Found<bool>>) -> Verdict {
    match (source, target) {
        (_, Some(Found::Is(true))) => Verdict::Act(Phase::Target),
        (Found::Is(stage), _) => Verdict::Act(stage.phase()),
        (_, None) => Verdict::AskTarget,
        // Nobody ever began, and the target need not be there yet.
        (Found::Missing, _) => Verdict::Act(Phase::Source),
        (Found::Nothing, _) => Verdict::Closed,
    }
}

/// The locks that a client holds on one name while it acquires it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Locks {
    /// The source's token.
    pub source: Option<Token>,
    /// The target's token.
    pub target: Option<Token>,
    /// The target's token has been written back to the source.
    pub written_back: bool,
    /// What is known of the source's seal.
    pub seal: Seal,
    /// Whether the record said [`Stage::Draining`] when both stores were locked; `None` if it has not been
    /// read.
    pub is_still_draining: Option<bool>,
}

impl Locks {
    /// Whether a store has granted something.
    pub const fn is_any(&self) -> bool {
        self.source.is_some() || self.target.is_some()
    }

    /// Notes the phase that a reader found at [`AcquireStep::ReadRecord`].
    ///
    /// A reader cannot write a token back, because it may share its grant, and it need not. Before the switch no writer
    /// skips a name that is locked in the source, so the source's token is in order. After it the source is sealed.
    pub fn reread_by_reader(&mut self, phase: Phase) {
        (self.is_still_draining, self.written_back) = (Some(phase != Phase::Target), true);
    }
}

/// What a client has learned of one name in the source, after it read [`Stage::Draining`]. An earlier seal
/// does not count, because an abort may have removed it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Seal {
    /// No seal has been observed.
    #[default]
    NotMet,
    /// The source no longer grants the name.
    Met,
    /// The source no longer grants the name, and no other client still holds it there.
    Passed,
}

impl Seal {
    /// The phase in which the name is held by a client of `phase`.
    pub const fn phase(self, phase: Phase) -> Phase {
        match self {
            Seal::Passed => Phase::Target,
            Seal::NotMet | Seal::Met => phase,
        }
    }
}

/// The next step of an acquire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AcquireStep {
    /// Lock the name here.
    Lock(Side),
    /// Check whether another client still holds the name in the source.
    InspectSource,
    /// Read the record again.
    ReadRecord,
    /// Renew by owner in one store, so that its later tokens exceed this one.
    WriteBack {
        /// The store to write to.
        side: Side,
        /// The token to exceed.
        token: Token,
    },
    /// The name is held, with this token.
    Grant(Token),
}

/// [`next_step_in`] for a migration whose record is in epoch 0.
pub fn next_step(phase: Phase, locks: &Locks) -> AcquireStep {
    next_step_in(phase, locks, 0)
}

/// The next step of an acquire in `phase`. `shared_epoch` is the record's epoch while clients lock both stores: every grant
/// by the target alone is in a later one.
///
/// * The source is always locked first, because clients with different lock orders can deadlock.
/// * All clients lock the source until the switch, so its tokens order all grants before that. The switch raises the
///   target's epoch, which orders them against later grants. The target's token is not used.
/// * The exception is a target token whose epoch is later than both the source's and `shared_epoch`, because
///   the target may then have granted the name alone. That token is returned. It is written to the source
///   first, or the source's next client would get a smaller one.
/// * This exception does not apply while the source drains: the name may not be sealed there yet, and the
///   source would continue in the target's epoch. The source's token is then correctly ordered, because no
///   client skips a name that is locked there.
/// * A name that is sealed and free in the source stays that way. Only then is it enough to lock the target.
///
/// So the source's token is never written to the target. An attempt that is repeated after the switch needs
/// [`floor_after_switch`] instead.
pub fn next_step_in(phase: Phase, locks: &Locks, shared_epoch: u64) -> AcquireStep {
    let phase = locks.seal.phase(phase);
    match (locks.source, locks.target) {
        _ if locks.seal == Seal::Met => AcquireStep::InspectSource,
        (None, _) if phase.locks(Side::Source) => AcquireStep::Lock(Side::Source),
        (_, None) if phase.locks(Side::Target) => AcquireStep::Lock(Side::Target),
        (Some(source), Some(target)) if source.epoch().max(shared_epoch) >= target.epoch() => {
            AcquireStep::Grant(source)
        }
        (Some(_), Some(_)) if locks.is_still_draining.is_none() => AcquireStep::ReadRecord,
        (Some(source), Some(_)) if locks.is_still_draining == Some(true) => AcquireStep::Grant(source),
        (Some(_), Some(token)) if !locks.written_back => AcquireStep::WriteBack { side: Side::Source, token },
        (Some(_), Some(token)) => AcquireStep::Grant(token),
        (Some(token), None) | (None, Some(token)) => AcquireStep::Grant(token),
        // A phase locks one store at least.
        (None, None) => AcquireStep::Lock(Side::Source),
    }
}

/// The token that a grant in `phase` must exceed, given that the switch raised the target's floor to
/// `lifted`.
///
/// A retry by the same owner returns its existing token. If the first attempt locked the target before the switch, that token
/// was never used, and may be below one that the source granted earlier.
pub fn floor_after_switch(phase: Phase, lifted: Option<Token>) -> Option<Token> {
    lifted.filter(|_| phase == Phase::Target)
}

/// The token of a reader that was granted `token` in `phase`.
///
/// In the target alone it may have joined readers from before the switch, whose token there can be below an earlier
/// writer's. No writer has had the name since, so `lifted` is above all earlier writers and below all later ones.
pub fn reader_token(token: Token, phase: Phase, lifted: Option<Token>) -> Token {
    floor_after_switch(phase, lifted).map_or(token, |floor| floor.max(token))
}

/// The phase in which a client of `phase` takes a detached lease.
///
/// Nobody would carry such a lease back after an abort. So it is taken in the source alone, which every client locks until
/// it is sealed, and the coordinator copies it at the switch.
pub const fn detached_phase(phase: Phase) -> Phase {
    match phase {
        Phase::Source | Phase::Both => Phase::Source,
        Phase::Target => Phase::Target,
    }
}

/// What to do with a held lease when its holder enters another phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Carry {
    /// Nothing.
    Keep,
    /// Lock it in this store too. Until that succeeds, the lease and its holder's registration stay in their
    /// phase.
    Add(Side),
    /// Release it in this store.
    Drop(Side),
}

/// The next step that moves a lease from phase `held` towards phase `now`.
pub fn carry(held: Phase, now: Phase) -> Carry {
    match (held, now) {
        (Phase::Source, Phase::Both | Phase::Target) => Carry::Add(Side::Target),
        (Phase::Both, Phase::Target) => Carry::Drop(Side::Source),
        (Phase::Both, Phase::Source) => Carry::Drop(Side::Target),
        // No way leads back from the target.
        _ => Carry::Keep,
    }
}

/// Returns the countdown, as (anchor, length), that ends first. The pairs are not mixed: one's anchor with
/// the other's length could give a deadline that neither store guarantees.
pub fn earlier(a: (BootTime, Duration), b: (BootTime, Duration)) -> (BootTime, Duration) {
    if a.0 + a.1 <= b.0 + b.1 { a } else { b }
}

/// Shortens a countdown to end no later than `until`. A grant must not outlive its holder's registration, or
/// a client could hold a lease in a phase that the coordinator considers empty.
pub fn within(pair: (BootTime, Duration), until: BootTime) -> (BootTime, Duration) {
    (pair.0, pair.1.min(until.since(pair.0)))
}

/// Whether the record may move to `to` while clients are registered in these phases. The phases must be read
/// after the current version of the record was written. Applies in both directions.
pub fn may_move(to: Phase, mut present: impl Iterator<Item = Phase>) -> bool {
    present.all(|phase| phase.is_beside(to))
}

/// The floor that seals a source whose record is in `epoch`; `None` if the epochs are exhausted. It also
/// covers the target's next epoch, whose tokens clients may write back.
///
/// A floor that could never be exceeded would have to be lowered by an abort. A late seal and a repeated
/// abort could then reopen the source below tokens that it has granted.
pub fn seal(epoch: u64) -> Option<Token> {
    Token::from_parts(epoch + 1, Token::NATIVE_MAX).ok()
}

/// The seal of a source whose target is raised to `lifted`.
pub(super) fn seal_below(lifted: Token) -> Option<Token> {
    seal(lifted.epoch().checked_sub(1)?)
}

/// The number of epochs between a seal and the reopened source.
pub const OPENED_ABOVE: u64 = 2;

/// The epoch in which the target continues after the source is lost, given that it has just been raised to
/// `raised`. Each start, drain and seal raises the target to the source's epoch. Since then the source can
/// have been reopened, and raised once more by a seal that was interrupted before it reached the target.
pub fn epoch_without_source(raised: u64) -> u64 {
    raised + OPENED_ABOVE + 1
}

/// The operator's goal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Goal {
    /// Clients lock both stores, or are in a later phase. Takes no irreversible step, even if another
    /// coordinator has started meanwhile.
    Start,
    /// All clients on the target.
    Finish {
        /// Seal the source first, although unmigrated clients may hold names there. No name is granted until
        /// they have ended and all names were compared; an abort is possible until then. Otherwise the
        /// coordinator waits for a moment without such clients, and grants do not pause
        /// ([`Stage::Draining`]).
        over_strangers: bool,
    },
    /// All clients on the source.
    Abort,
}

/// What a coordinator knows after reading the record, the registered clients and the held names.
#[derive(Clone, Copy, Debug)]
pub struct Situation<'a> {
    /// The recorded stage.
    pub stage: Stage,
    /// The phases of the registered clients.
    pub present: &'a [Phase],
    /// Names that are taken in the source and not by the same holder in the target, which belong to
    /// unmigrated clients. At [`Stage::Sealed`] and [`Stage::Draining`] they are counted after the source was
    /// sealed.
    pub strangers: usize,
    /// At those stages: the source's epoch was raised above its seal, so it grants again.
    pub is_seal_broken: bool,
}

/// A step of the coordinator. Each is idempotent, so another coordinator can repeat it after a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Move {
    /// Write `source`.
    BackToSource,
    /// Write `both`.
    ToBoth,
    /// Get a fresh epoch from both stores, and write [`Stage::Sealed`]; the source is sealed after that.
    Seal,
    /// Write [`Stage::Draining`] with an epoch above both stores'; the next step seals the source.
    Drain,
    /// Raise the target above that epoch, then write [`Stage::Target`].
    Switch,
    /// Write [`Stage::Opening`], with an epoch above all that either store has.
    Open,
    /// Open the source in that epoch, then write `both`.
    Opened,
    /// Record in the target that the migration is final.
    Final,
    /// Clients are registered in a phase that is not adjacent to the next one.
    WaitForClients,
    /// Unmigrated clients hold names in the source.
    WaitForStrangers,
    /// Names may be held in the target alone.
    TooLate,
    /// Nothing is left to do.
    Done,
}

/// The coordinator's next step. It is applied by compare-and-set on the version of the record that was read.
/// If only the stage were compared, a coordinator that stalled through an abort and a second start would move
/// clients that it never saw.
pub fn next_move(goal: Goal, seen: &Situation<'_>) -> Move {
    let free = |to: Phase| may_move(to, seen.present.iter().copied());
    match (goal, seen.stage) {
        (Goal::Start, Stage::Source) => next_move(Goal::Finish { over_strangers: false }, seen),
        (Goal::Start, _) => Move::Done,
        (_, Stage::Opening) => Move::Opened,
        (_, Stage::Sealed) if seen.is_seal_broken => Move::Open,
        (Goal::Finish { .. }, Stage::Draining) if seen.is_seal_broken => Move::Drain,
        (Goal::Finish { .. }, Stage::Source) if free(Phase::Both) => Move::ToBoth,
        (Goal::Finish { .. }, Stage::Both | Stage::Sealed) if !free(Phase::Target) => Move::WaitForClients,
        (Goal::Finish { over_strangers: true }, Stage::Both) => Move::Seal,
        (Goal::Finish { .. }, Stage::Both | Stage::Sealed | Stage::Draining) if seen.strangers > 0 => {
            Move::WaitForStrangers
        }
        (Goal::Finish { .. }, Stage::Both) => Move::Drain,
        (Goal::Finish { .. }, Stage::Sealed | Stage::Draining) => Move::Switch,
        (Goal::Finish { .. }, Stage::Target) => Move::Final,
        (Goal::Abort, Stage::Source) => Move::Done,
        (Goal::Abort, Stage::Both) if free(Phase::Source) => Move::BackToSource,
        (Goal::Abort, Stage::Sealed) => Move::Open,
        (Goal::Abort, Stage::Draining | Stage::Target) => Move::TooLate,
        (Goal::Abort, Stage::Both) | (Goal::Finish { .. }, Stage::Source) => Move::WaitForClients,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(n: u64) -> Token {
        Token::new(n).expect("legal token")
    }

    #[test]
    fn neighbours_share_a_store() {
        for a in Phase::ALL {
            for b in Phase::ALL {
                let share = [Side::Source, Side::Target].into_iter().any(|s| a.locks(s) && b.locks(s));
                assert_eq!(a.is_beside(b), share, "{a:?} {b:?}");
            }
        }
    }

    #[test]
    fn the_source_counts_until_the_target_is_final() {
        use Found::{Is, Missing, Nothing};
        use Verdict::{Act, AskTarget, Closed};
        for (source, target, verdict_is) in [
            (Is(Stage::Both), None, Act(Phase::Both)),
            (Is(Stage::Both), Some(Is(false)), Act(Phase::Both)),
            (Is(Stage::Sealed), None, Act(Phase::Both)),
            (Is(Stage::Target), None, Act(Phase::Target)),
            (Is(Stage::Source), Some(Is(true)), Act(Phase::Target)),
            (Missing, None, AskTarget),
            (Missing, Some(Nothing), Act(Phase::Source)),
            (Missing, Some(Missing), Act(Phase::Source)),
            (Missing, Some(Is(true)), Act(Phase::Target)),
            (Nothing, None, AskTarget),
            (Nothing, Some(Nothing), Closed),
            (Nothing, Some(Missing), Closed),
            (Nothing, Some(Is(false)), Closed),
            (Nothing, Some(Is(true)), Act(Phase::Target)),
        ] {
            assert_eq!(verdict(source, target), verdict_is, "{source:?} {target:?}");
        }
    }

    #[test]
    fn an_acquire_goes_by_the_source_whose_token_counts_within_an_epoch() {
        let mut locks = Locks::default();
        assert_eq!(next_step(Phase::Source, &locks), AcquireStep::Lock(Side::Source));
        assert_eq!(next_step(Phase::Target, &locks), AcquireStep::Lock(Side::Target));
        assert_eq!(next_step(Phase::Both, &locks), AcquireStep::Lock(Side::Source));
        locks.source = Some(token(5));
        assert_eq!(next_step(Phase::Source, &locks), AcquireStep::Grant(token(5)));
        assert_eq!(next_step(Phase::Both, &locks), AcquireStep::Lock(Side::Target));
        locks.target = Some(token(9));
        assert_eq!(next_step(Phase::Both, &locks), AcquireStep::Grant(token(5)));
        let later = Token::from_parts(1, 3).expect("legal");
        locks.target = Some(later);
        assert_eq!(next_step(Phase::Both, &locks), AcquireStep::ReadRecord);
        assert_eq!(next_step_in(Phase::Both, &locks, 1), AcquireStep::Grant(token(5)));
        locks.is_still_draining = Some(true);
        assert_eq!(next_step(Phase::Both, &locks), AcquireStep::Grant(token(5)));
        locks.is_still_draining = Some(false);
        assert_eq!(
            next_step(Phase::Both, &locks),
            AcquireStep::WriteBack { side: Side::Source, token: later }
        );
        locks.written_back = true;
        assert_eq!(next_step(Phase::Both, &locks), AcquireStep::Grant(later));
        let alone = Locks { target: Some(token(9)), ..Locks::default() };
        assert_eq!(next_step(Phase::Target, &alone), AcquireStep::Grant(token(9)));
        assert_eq!(floor_after_switch(Phase::Target, Some(later)), Some(later));
        assert_eq!(floor_after_switch(Phase::Both, Some(later)), None);
    }

    #[test]
    fn a_sealed_name_is_inspected_before_the_target_is_locked_alone() {
        for (seal, target, step) in [
            (Seal::Met, None, AcquireStep::InspectSource),
            (Seal::Passed, None, AcquireStep::Lock(Side::Target)),
            (Seal::Passed, Some(token(9)), AcquireStep::Grant(token(9))),
        ] {
            assert_eq!(next_step(Phase::Both, &Locks { seal, target, ..Locks::default() }), step);
        }
    }

    #[test]
    fn a_lease_is_carried_one_step_at_a_time() {
        use Phase::{Both, Source, Target};
        for (held, now, carried) in [
            (Source, Source, Carry::Keep),
            (Source, Both, Carry::Add(Side::Target)),
            (Source, Target, Carry::Add(Side::Target)),
            (Both, Target, Carry::Drop(Side::Source)),
            (Both, Source, Carry::Drop(Side::Target)),
            (Target, Both, Carry::Keep),
        ] {
            assert_eq!(carry(held, now), carried, "{held:?} {now:?}");
        }
    }

    #[test]
    fn countdowns_stay_pairs() {
        let (at, s) = (BootTime::from_nanos, Duration::from_secs);
        let (old, new) = ((at(1_000_000_000), s(30)), (at(9_000_000_000), s(10)));
        assert_eq!(earlier(old, new), new);
        assert_eq!(earlier(new, old), new);
        assert_eq!(within(old, at(11_000_000_000)), (old.0, s(10)));
        assert_eq!(within(old, BootTime::MAX), old);
        assert_eq!(within(old, BootTime::ZERO).1, Duration::ZERO);
    }

    #[test]
    fn the_coordinator_by_table() {
        let finish = Goal::Finish { over_strangers: false };
        let force = Goal::Finish { over_strangers: true };
        let (sealed, opening) = (Stage::Sealed, Stage::Opening);
        use Phase::{Both, Source, Target};
        for (goal, stage, present, strangers, next) in [
            (finish, Stage::Source, &[Source, Source][..], 9, Move::ToBoth),
            (Goal::Start, Stage::Source, &[Source], 0, Move::ToBoth),
            (Goal::Start, Stage::Both, &[Both], 0, Move::Done),
            (finish, Stage::Both, &[Both, Source], 0, Move::WaitForClients),
            (finish, Stage::Both, &[Both], 1, Move::WaitForStrangers),
            (force, Stage::Both, &[Both], 1, Move::Seal),
            (finish, Stage::Both, &[Both], 0, Move::Drain),
            (force, Stage::Draining, &[Both], 1, Move::WaitForStrangers),
            (finish, Stage::Draining, &[Both], 0, Move::Switch),
            (Goal::Abort, Stage::Draining, &[], 0, Move::TooLate),
            (finish, sealed, &[Both], 1, Move::WaitForStrangers),
            (force, sealed, &[Both], 1, Move::WaitForStrangers),
            (force, sealed, &[Source], 0, Move::WaitForClients),
            (finish, sealed, &[Both], 0, Move::Switch),
            (finish, Stage::Target, &[Both], 0, Move::Final),
            (finish, opening, &[Both], 0, Move::Opened),
            (Goal::Abort, opening, &[Both], 0, Move::Opened),
            (Goal::Abort, sealed, &[Both], 3, Move::Open),
            (Goal::Abort, Stage::Both, &[Both, Source], 3, Move::BackToSource),
            (Goal::Abort, Stage::Both, &[Both, Target], 0, Move::WaitForClients),
            (Goal::Abort, Stage::Source, &[], 0, Move::Done),
            (Goal::Abort, Stage::Target, &[], 0, Move::TooLate),
        ] {
            let seen = Situation { stage, present, strangers, is_seal_broken: false };
            assert_eq!(next_move(goal, &seen), next, "{goal:?} {seen:?}");
        }
        let seen = Situation { stage: sealed, present: &[Both], strangers: 0, is_seal_broken: true };
        assert_eq!((next_move(finish, &seen), next_move(Goal::Abort, &seen)), (Move::Open, Move::Open));
        let seen = Situation { stage: Stage::Draining, ..seen };
        assert_eq!((next_move(finish, &seen), next_move(Goal::Abort, &seen)), (Move::Drain, Move::TooLate));
    }
}
