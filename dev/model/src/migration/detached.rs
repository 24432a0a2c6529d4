//! A detached lease: the coordinator copies it at the switch, while any process may release it by its token.

use leasehold_core::Token;
use leasehold_migrate::decide::{Move, Phase, Stage};

use super::{At, Coordinator, Mutant, Owner, Scope, State};

/// In place of a client: the owner of a copy. Its number stands for the target's own token, and its lock has the source's.
pub(super) const COPY: u8 = u8::MAX - 1;

/// The next step of a release by token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Releasing {
    /// Release in the source, after it has read this phase.
    Source(Phase),
    /// Read the phase again.
    ReadAgain,
    /// Release in the target.
    Target,
}

/// The next step of a coordinator that is about to switch, or to abort.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Copying {
    /// Look for the copy of an earlier step.
    List,
    /// Confirm that no later step has begun, whose copy this could be.
    Confirm(Owner),
    /// Remove it.
    Remove(Owner),
    /// Read the source.
    Look,
    /// Copy the lease with this token.
    Copy(Token),
    /// Read the source again.
    Check(Owner, Token),
    /// Confirm that no later step has begun, which could have missed this copy.
    Settle(Owner),
    /// Take the copy back.
    Undo(Owner),
}

impl Coordinator {
    /// The copy that it may still remove.
    fn known_copy(&self) -> Option<Owner> {
        let Coordinator::Copying(.., step) = *self else { return None };
        match step {
            Copying::List | Copying::Look | Copying::Copy(_) => None,
            Copying::Confirm(copy)
            | Copying::Remove(copy)
            | Copying::Check(copy, _)
            | Copying::Settle(copy)
            | Copying::Undo(copy) => Some(copy),
        }
    }

    pub(super) fn has_late_copy(&self) -> bool {
        matches!(
            self,
            Coordinator::Copying(false, .., Copying::Check(..) | Copying::Settle(_) | Copying::Undo(_))
        )
    }
}

impl State {
    fn copy(&self) -> Option<(Owner, Token)> {
        self.target.lock.filter(|((c, _), _)| *c == COPY)
    }

    /// The client stops relying on its lease, or on an attempt.
    pub(super) fn end_detached(&mut self, c: u8, releases: bool) -> Option<()> {
        let phase = if self.is_final { Phase::Target } else { self.stage.phase() };
        let client = &mut self.clients[usize::from(c)];
        let token = match client.at {
            At::Holding(_, token) => token,
            At::Acting(_, locks) => locks.source.or(locks.target)?,
            _ => return None,
        };
        let step = if phase == Phase::Target { Releasing::Target } else { Releasing::Source(phase) };
        client.at = if releases { At::Releasing(token, step) } else { At::Away };
        (client.attempt, client.draining) = (client.attempt + 1, None);
        Some(())
    }

    /// Whether a copy that nobody will remove keeps the name taken for no holder.
    pub(super) fn has_stray_copy(&self) -> bool {
        let is_stray = |(_, token)| match self.stage {
            Stage::Source => true,
            Stage::Target => Some(token) == self.released,
            _ => false,
        };
        let is_idle = self.coordinators.iter().all(|coordinator| *coordinator == Coordinator::Idle);
        is_idle && !self.is_copy_abandoned && self.copy().is_some_and(is_stray)
    }
}

impl Scope {
    pub(super) fn is_detached(&self, c: u8) -> bool {
        self.detached.checked_shr(c.into()).is_some_and(|bits| bits & 1 != 0)
    }

    /// The tokens of detached leases that were granted, or are about to be.
    pub(super) fn detached_tokens(&self, state: &State) -> impl Iterator<Item = Token> {
        let clients = (0u8..).zip(&state.clients).filter(|(c, _)| self.is_detached(*c));
        clients.filter_map(|(_, client)| match client.at {
            At::Holding(_, token) => Some(token),
            At::Acting(_, locks) => locks.source.or(locks.target),
            _ => None,
        })
    }

    pub(super) fn shows_detached(&self, state: &State) -> bool {
        let has_left = state.is_final || state.stage == Stage::Target;
        let shown = [state.target.lock, state.source.lock.filter(|_| !has_left)];
        self.detached_tokens(state).all(|token| shown.iter().flatten().any(|(_, held)| *held == token))
    }

    pub(super) fn release_by_token(&self, state: &mut State, c: u8) -> Option<()> {
        let At::Releasing(token, step) = state.clients[usize::from(c)].at else { return None };
        let is_it = |((holder, _), held): &mut (Owner, Token)| [c, COPY].contains(holder) && *held == token;
        let next = match step {
            Releasing::Source(_) | Releasing::ReadAgain if state.is_lost => return None,
            Releasing::Source(phase) => {
                state.source.lock.take_if(is_it);
                match phase {
                    Phase::Source if self.lacks(Mutant::ReleaseMissesStart) => None,
                    Phase::Source => Some(Releasing::ReadAgain),
                    Phase::Both | Phase::Target => Some(Releasing::Target),
                }
            }
            Releasing::ReadAgain => (state.stage != Stage::Source).then_some(Releasing::Target),
            Releasing::Target => {
                state.target.lock.take_if(is_it);
                None
            }
        };
        if next.is_none() {
            state.released = Some(token);
        }
        state.clients[usize::from(c)].at = next.map_or(At::Away, |next| At::Releasing(token, next));
        Some(())
    }

    pub(super) fn copy(&self, state: &mut State, k: u8) -> Option<()> {
        let Coordinator::Copying(may_write, read, next, step) = state.coordinators[usize::from(k)] else {
            return None;
        };
        let then = |step| Coordinator::Copying(may_write, read, next, step);
        let done = Coordinator::Decided(may_write, read, next);
        let original = state.source.lock.filter(|((c, _), _)| self.is_detached(*c)).map(|(_, token)| token);
        state.coordinators[usize::from(k)] = match step {
            Copying::List => match state.copy() {
                Some(_) if self.lacks(Mutant::OtherCopyKept) => done,
                Some((copy, _)) => then(Copying::Confirm(copy)),
                None => then(Copying::Look),
            },
            Copying::Confirm(copy) if may_write || self.lacks(Mutant::RemovalNotConfirmed) => {
                then(Copying::Remove(copy))
            }
            Copying::Confirm(_) => Coordinator::Idle,
            Copying::Remove(copy) | Copying::Undo(copy) => {
                state.target.lock.take_if(|(holder, _)| *holder == copy);
                if step == Copying::Remove(copy) { then(Copying::Look) } else { done }
            }
            Copying::Look => match original {
                Some(token) if next == Move::Switch && !self.lacks(Mutant::DetachedNotCopied) => {
                    then(Copying::Copy(token))
                }
                _ => done,
            },
            Copying::Copy(_) if state.target.lock.is_some() => Coordinator::Idle,
            Copying::Copy(token) => {
                // A number is used again once nobody knows it, or the states had no end.
                let is_unknown =
                    |copy: &Owner| state.coordinators.iter().all(|it| it.known_copy() != Some(*copy));
                let copy = (0..=self.coordinators).map(|number| (COPY, number)).find(is_unknown)?;
                state.target.lock = Some((copy, token));
                then(Copying::Check(copy, token))
            }
            Copying::Check(copy, token) if original == Some(token) || self.lacks(Mutant::CopyNotChecked) => {
                then(Copying::Settle(copy))
            }
            Copying::Settle(_) if may_write || self.lacks(Mutant::LateCopyKept) => done,
            Copying::Check(copy, _) | Copying::Settle(copy) => then(Copying::Undo(copy)),
        };
        Some(())
    }
}
