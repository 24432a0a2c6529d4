//! What is decided in a migration, without I/O: (what is known) → what to do next.
//!
//! The backend, the coordinator and the model checker call these same functions. Each rule names the failure that it prevents.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{BootTime, Token};

/// One of the two stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Side {
    /// The store that clients leave.
    Source,
    /// The store that they move to.
    Target,
}

/// Which stores a client locks. Neighbours share a store that both of them lock, so they exclude each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The source alone.
    Source,
    /// The source, then the target.
    Both,
    /// The target alone.
    Target,
}

impl Phase {
    /// All of them, in the order of a migration.
    pub const ALL: [Phase; 3] = [Phase::Source, Phase::Both, Phase::Target];

    /// Whether a client of this phase locks that store.
    pub const fn locks(self, side: Side) -> bool {
        match side {
            Side::Source => !matches!(self, Phase::Target),
            Side::Target => !matches!(self, Phase::Source),
        }
    }

    /// Whether clients of the two phases exclude each other.
    pub const fn is_beside(self, other: Phase) -> bool {
        (self as u8).abs_diff(other as u8) <= 1
    }

    /// The phase as names and reports write it.
    pub const fn word(self) -> &'static str {
        match self {
            Phase::Source => "source",
            Phase::Both => "both",
            Phase::Target => "target",
        }
    }
}

/// How far a migration is, as the record in the source has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// Not started, or aborted.
    Source,
    /// Clients lock both stores.
    Both,
    /// As [`Stage::Both`], and the source refuses new grants, or is about to.
    Sealed,
    /// As [`Stage::Both`], and the source is being opened again.
    Opening,
    /// The source is being sealed, and the fleet does not wait for that. Clients lock both stores, and the target alone
    /// for each name that is sealed and free in the source. There is no way back.
    Draining,
    /// Clients lock the target alone. There is no way back.
    Target,
}

impl Stage {
    /// All of them.
    pub const ALL: [Stage; 6] =
        [Stage::Source, Stage::Both, Stage::Sealed, Stage::Opening, Stage::Draining, Stage::Target];

    /// The phase in which clients act.
    pub const fn phase(self) -> Phase {
        match self {
            Stage::Source => Phase::Source,
            Stage::Both | Stage::Sealed | Stage::Opening | Stage::Draining => Phase::Both,
            Stage::Target => Phase::Target,
        }
    }

    /// The stage as reports write it.
    pub const fn word(self) -> &'static str {
        match self {
            Stage::Source => "source",
            Stage::Both => "both",
            Stage::Sealed => "sealed",
            Stage::Opening => "opening",
            Stage::Draining => "draining",
            Stage::Target => "target",
        }
    }
}

/// What a client found where a store keeps its part of the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Found<T> {
    /// The store did not answer.
    Nothing,
    /// The store answered that there is none.
    Missing,
    /// A record.
    Is(T),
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

/// The phase that a client may act in. `target` is whether the target says that the move is final; none while it was
/// not asked.
///
/// The source's record counts until the target says `final`. That a copy which can be read would do is wrong: a
/// client that reads an old one locks one store while the fleet is in the other.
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

/// What a client holds of one name while it acquires it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Locks {
    /// The source's token.
    pub source: Option<Token>,
    /// The target's token.
    pub target: Option<Token>,
    /// The source has been told of the target's token.
    pub written_back: bool,
    /// What is known of the source's seal.
    pub seal: Seal,
    /// Whether the record said [`Stage::Draining`] when both stores were locked; none while it was not read.
    pub is_still_draining: Option<bool>,
}

impl Locks {
    /// Whether a store has granted something.
    pub const fn is_any(&self) -> bool {
        self.source.is_some() || self.target.is_some()
    }
}

/// What a client has learned of one name in the source, after it read [`Stage::Draining`]. An earlier seal tells nothing:
/// an abort may have lifted it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Seal {
    /// Nothing.
    #[default]
    NotMet,
    /// The source no longer grants the name.
    Met,
    /// And no other client still holds it there.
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
    /// Renew here by owner, so that later tokens are above this one.
    WriteBack {
        /// Where.
        side: Side,
        /// The token to be above.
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
/// * The source comes first, always: with two orders, two clients can deadlock.
/// * All clients lock the source until the switch, so its tokens order all grants before that. The switch raises the
///   target's epoch, which orders them against later grants. The target's token is not used.
/// * Unless its epoch is later than both the source's and `shared_epoch`: the target may then have granted the name alone.
///   That token is returned, and written to the source first, or the next client of the source would get a smaller one.
/// * But not while the source drains: the name may not be sealed there yet, and the source would continue in the target's
///   epoch. The source's token is in order then, since no client passes a name that is locked there.
/// * A name that is sealed and free in the source stays so. Only then is the target enough.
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

/// What the token of a grant in `phase` has to exceed, where the switch raised the target to `lifted`.
///
/// A retry by the same owner returns its existing token. If the first attempt locked the target before the switch, that token
/// was never used, and may be below one that the source granted earlier.
pub fn floor_after_switch(phase: Phase, lifted: Option<Token>) -> Option<Token> {
    lifted.filter(|_| phase == Phase::Target)
}

/// What becomes of a held lease when its holder has arrived in another phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Carry {
    /// Nothing.
    Keep,
    /// It is locked there too; until that worked it stays in its phase, and so does its holder's presence.
    Add(Side),
    /// It is released there.
    Drop(Side),
}

/// How a lease of phase `held` comes one step closer to the phase `now`.
pub fn carry(held: Phase, now: Phase) -> Carry {
    match (held, now) {
        (Phase::Source, Phase::Both | Phase::Target) => Carry::Add(Side::Target),
        (Phase::Both, Phase::Target) => Carry::Drop(Side::Source),
        (Phase::Both, Phase::Source) => Carry::Drop(Side::Target),
        // No way leads back from the target.
        _ => Carry::Keep,
    }
}

/// Of two countdowns, as (anchor, length), the one that is over first. They stay pairs: the anchor of one and the
/// length of the other would promise what no store has.
pub fn earlier(a: (BootTime, Duration), b: (BootTime, Duration)) -> (BootTime, Duration) {
    if a.0 + a.1 <= b.0 + b.1 { a } else { b }
}

/// A countdown that is over by `until` at the latest: no grant outlives its holder's presence, or a client would hold
/// in a phase that the coordinator takes for empty.
pub fn within(pair: (BootTime, Duration), until: BootTime) -> (BootTime, Duration) {
    (pair.0, pair.1.min(until.since(pair.0)))
}

/// Whether the record may move to `to` while clients are present in these phases, read after the current version of
/// the record was written. Holds for both directions.
pub fn may_move(to: Phase, mut present: impl Iterator<Item = Phase>) -> bool {
    present.all(|phase| phase.is_beside(to))
}

/// The floor that seals a source whose record is in `epoch`; none when the epochs are used up. It also
/// covers the target's next epoch, whose tokens clients may write back.
///
/// A floor that could not be passed would have to be lowered by an abort. Then a late seal and a repeated abort reopen
/// the source below tokens that it has granted.
pub fn seal(epoch: u64) -> Option<Token> {
    Token::from_parts(epoch + 1, Token::NATIVE_MAX).ok()
}

/// How many epochs above the sealing one a source is that was opened again.
pub const OPENED_ABOVE: u64 = 2;

/// The epoch in which a target goes on whose source is lost, when it has just been raised to `raised`. Each start, drain
/// and seal raises the target to the source's epoch. Since then the source can have been reopened, and raised once more by a
/// seal that was interrupted before it reached the target.
pub fn epoch_without_source(raised: u64) -> u64 {
    raised + OPENED_ABOVE + 1
}

/// What an operator wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Goal {
    /// Clients lock both stores, or are further. Takes no irreversible step, even if another coordinator has started
    /// meanwhile.
    Start,
    /// All clients on the target.
    Finish {
        /// Seal the source first, although unmigrated clients may hold names there. No name is granted
        /// until they have ended and all names were compared; an abort is possible until then. Otherwise the
        /// coordinator waits for a moment without such clients, and the fleet does not pause ([`Stage::Draining`]).
        over_strangers: bool,
    },
    /// All clients on the source.
    Abort,
}

/// What a coordinator knows when it has read the record, and after it looked at clients and names.
#[derive(Clone, Copy, Debug)]
pub struct Situation<'a> {
    /// The record's.
    pub stage: Stage,
    /// Where clients are present.
    pub present: &'a [Phase],
    /// Names that are taken in the source and not by the same holder in the target: those of clients that know of
    /// no migration. At [`Stage::Sealed`] and [`Stage::Draining`] they are counted after the source was sealed.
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
    /// Ask both stores for a fresh epoch, and write [`Stage::Sealed`]; the source is sealed after that.
    Seal,
    /// Write [`Stage::Draining`] with an epoch above both stores'; the next step seals the source.
    Drain,
    /// Raise the target above that epoch, then write [`Stage::Target`].
    Switch,
    /// Write [`Stage::Opening`], with an epoch above all that either store has.
    Open,
    /// Open the source in that epoch, then write `both`.
    Opened,
    /// Tell the target that it is final.
    Final,
    /// Clients are present in a phase that is no neighbour of the next one.
    WaitForClients,
    /// Unmigrated clients hold names in the source.
    WaitForStrangers,
    /// Names may be held in the target alone.
    TooLate,
    /// Nothing is left to do.
    Done,
}

/// The coordinator's next step. It is carried out by compare-and-set on the version of the record that was read:
/// by its stage alone, a coordinator that slept through an abort and a second start would move clients that it
/// never saw.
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
