//! The model of one shared lock or semaphore: its holders, its queue, and [`Mode::admit`] as the only rule of admission.
//!
//! A random [`Step`] does not depend on the state, so any part of a sequence is a sequence too. The model turns each step into
//! a [`Call`], or skips it if it does not apply.

use leasehold_core::Mode;

mod coverage;
mod run;
mod steps;
mod store;

pub(crate) use run::agree;
use steps::Step;

/// How many permits a semaphore has at most: enough for a store to decide without reading them all.
const SPAN_MAX: u32 = 12;
/// The longest queue. Behind more waiters nearly every request would be refused.
const QUEUE_MAX: usize = 3;

/// What the sequences of a run contend for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Primitive {
    SharedLock,
    /// An exclusive request stands for a client that emulates permits, and takes the lease of the queue's name.
    Semaphore,
}

/// What the store of a run promises.
#[derive(Clone, Copy, Debug)]
struct Promises {
    primitive: Primitive,
    has_queue: bool,
    /// The store may treat a waiter as a holder as soon as its turn has come.
    promotes_waiters: bool,
    /// Each holder is shown, and overlapping readers have one token.
    lists_holders: bool,
    can_force: bool,
    /// A forced release of one holder honours `keep_for`.
    can_keep: bool,
    /// A renewal can shorten a grant, so that it expires within the sequence.
    can_expire: bool,
    /// Built-in stores are also held to what the contract leaves open, such as the choice of permits.
    is_built_in: bool,
}

/// One grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Hold {
    owner: usize,
    /// `None` for the name itself.
    permit: Option<u32>,
}

/// One call to the store. An owner is numbered by its first call.
#[derive(Clone, Debug)]
enum Call {
    Acquire {
        owner: usize,
        mode: Mode,
        granted: Option<Vec<Hold>>,
    },
    Join {
        owner: usize,
        mode: Mode,
    },
    Leave {
        owner: usize,
    },
    Renew(Hold),
    Release(Hold),
    Expire(Hold),
    Force {
        hold: Hold,
        keep: bool,
    },
    /// Without a fingerprint: ends all that has the token of this grant.
    ForceAll(Hold),
}

#[derive(Clone, Debug, Default)]
struct Model {
    /// The mode of each owner.
    modes: Vec<Mode>,
    queue: Vec<usize>,
    held: Vec<Hold>,
    ended: Vec<Hold>,
    /// Ended grants that still keep their name or permit taken.
    kept: Vec<Hold>,
}

fn pick<T: Copy>(from: &[T], number: usize) -> Option<T> {
    Some(from[number.checked_rem(from.len())?])
}

impl Model {
    fn holders(&self, permit: Option<u32>) -> impl Iterator<Item = Hold> {
        self.held.iter().copied().filter(move |hold| hold.permit == permit)
    }

    fn holds_of(&self, owner: usize) -> Vec<Hold> {
        self.held.iter().copied().filter(|hold| hold.owner == owner).collect()
    }

    fn is_taken(&self, permit: Option<u32>) -> bool {
        self.held.iter().chain(&self.kept).any(|hold| hold.permit == permit)
    }

    /// The mode in which the name is taken. One that is only kept admits nobody.
    fn taken_as(&self) -> Option<Mode> {
        let holder = self.holders(None).next().map(|hold| self.modes[hold.owner]);
        holder.or(self.is_taken(None).then_some(Mode::Exclusive))
    }

    /// The modes of the waiters that precede `owner`.
    fn ahead_of(&self, owner: usize) -> impl Iterator<Item = Mode> {
        self.queue.iter().take_while(move |other| **other != owner).map(|other| self.modes[*other])
    }

    /// What an attempt is granted, or `None` for a refusal.
    fn decide(&self, owner: usize, mode: Mode) -> Option<Vec<Hold>> {
        let own = self.holds_of(owner);
        if !own.is_empty() {
            return Some(own);
        }
        let before = self.taken_as().into_iter().chain(self.ahead_of(owner));
        let Mode::Permits(permits) = mode else {
            return mode.admit(before, &[]).map(|_| vec![Hold { owner, permit: None }]);
        };
        let taken: Vec<bool> = (0..permits.span).map(|index| self.is_taken(Some(index))).collect();
        Some(
            mode.admit(before, &taken)?
                .into_iter()
                .map(|index| Hold { owner, permit: Some(index) })
                .collect(),
        )
    }

    /// The waiters that the store may treat as holders already.
    fn promoted(&self, promises: Promises) -> impl Iterator<Item = usize> {
        let has_turn = move |owner: &usize| self.decide(*owner, self.modes[*owner]).is_some();
        self.queue.iter().copied().filter(move |owner| promises.promotes_waiters && has_turn(owner))
    }

    /// The call for `step`, unless it does not apply or the contract leaves its result open.
    fn call(&self, step: Step, promises: Promises) -> Option<Call> {
        let acquire = |owner, mode| Call::Acquire { owner, mode, granted: self.decide(owner, mode) };
        let (new, none_promoted) = (self.modes.len(), self.promoted(promises).next().is_none());
        match step {
            Step::Try(mode) => Some(acquire(new, mode)),
            Step::Join(mode) => {
                // A store need not keep a queue for an idle lock.
                let may_wait =
                    matches!(mode, Mode::Permits(_)) || self.is_taken(None) || !self.queue.is_empty();
                (promises.has_queue && may_wait && self.queue.len() < QUEUE_MAX)
                    .then_some(Call::Join { owner: new, mode })
            }
            Step::RetryWaiter(n) => pick(&self.queue, n).map(|owner| acquire(owner, self.modes[owner])),
            Step::RetryHolder(n) => {
                let owner = pick(&self.held, n)?.owner;
                self.ended.iter().all(|hold| hold.owner != owner).then(|| acquire(owner, self.modes[owner]))
            }
            Step::Leave(n) => pick(&self.queue, n).map(|owner| Call::Leave { owner }),
            Step::Renew(n) => pick(&self.held, n).map(Call::Renew),
            Step::RenewEnded(n) => pick(&self.ended, n).map(Call::Renew),
            Step::Release(n) => pick(&self.held, n).map(Call::Release),
            Step::ReleaseEnded(n) => pick(&self.ended, n).map(Call::Release),
            // Queue entries would expire meanwhile.
            Step::Expire(n) if promises.can_expire && self.queue.is_empty() => {
                pick(&self.held, n).map(Call::Expire)
            }
            Step::Force { n, keep } if promises.can_force => {
                let keep = keep && promises.can_keep && none_promoted;
                pick(&self.held, n).map(|hold| Call::Force { hold, keep })
            }
            // Who frees a name that is only kept is specified for readers alone.
            Step::ForceAll(n) if promises.can_force && none_promoted => {
                let kept = self.kept.iter().find(|hold| self.modes[hold.owner] == Mode::Shared);
                pick(&self.held, n).or(kept.copied()).map(Call::ForceAll)
            }
            Step::Expire(_) | Step::Force { .. } | Step::ForceAll(_) => None,
        }
    }

    fn end(&mut self, is_meant: impl Fn(Hold) -> bool) {
        self.ended.extend(self.held.extract_if(.., |hold| is_meant(*hold)));
    }

    fn apply(&mut self, call: &Call) {
        match *call {
            Call::Acquire { owner, mode, ref granted } => {
                if owner == self.modes.len() {
                    self.modes.push(mode);
                }
                if let Some(holds) = granted {
                    self.queue.retain(|other| *other != owner);
                    self.held.retain(|hold| hold.owner != owner);
                    self.held.extend(holds);
                }
            }
            Call::Join { owner, mode } => {
                self.modes.push(mode);
                self.queue.push(owner);
            }
            Call::Leave { owner } => self.queue.retain(|other| *other != owner),
            Call::Renew(_) => {}
            Call::Release(hold) | Call::Expire(hold) => self.end(|other| other == hold),
            Call::Force { hold, keep } => {
                self.end(|other| other == hold);
                self.kept.extend(keep.then_some(hold));
            }
            Call::ForceAll(hold) => {
                self.end(|other| other.permit == hold.permit);
                self.kept.retain(|other| other.permit != hold.permit);
            }
        }
    }
}
