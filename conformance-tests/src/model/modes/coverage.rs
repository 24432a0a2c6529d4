//! The situations that a run must reach, so that what it can detect depends neither on its seed nor on the machine's speed.

use std::collections::BTreeSet;

use leasehold_core::Mode;

use super::{Call, Model, Primitive, Promises, Step};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Situation {
    GrantBesideHolder,
    RefusalByHolders,
    /// The holders alone would admit this reader or request for permits.
    RefusalByWaiter,
    /// A waiter is admitted although it is not the first.
    GrantBehindWaiter,
    RetryOfHolder,
    ReleaseAfterTakeover,
    ForceBesideHolder,
    WriterBesideReaders,
    /// Enough permits below a lowered limit are free, but those above it count too.
    RefusalByLoweredLimit,
    /// A request for permits joins an empty queue, and has to wait.
    BlockedJoin,
}

use Situation::*;

pub(super) fn required(promises: Promises) -> BTreeSet<Situation> {
    let Promises { has_queue, can_force, primitive, .. } = promises;
    let is_semaphore = primitive == Primitive::Semaphore;
    let optional = [
        (RefusalByWaiter, has_queue),
        (GrantBehindWaiter, has_queue),
        (ForceBesideHolder, can_force),
        (WriterBesideReaders, !is_semaphore),
        (RefusalByLoweredLimit, is_semaphore),
        (BlockedJoin, is_semaphore && has_queue),
    ];
    let optional = optional.into_iter().filter_map(|(situation, applies)| applies.then_some(situation));
    optional.chain([GrantBesideHolder, RefusalByHolders, RetryOfHolder, ReleaseAfterTakeover]).collect()
}

/// The situation of `call`, which `model` has not applied yet.
pub(super) fn of(model: &Model, call: &Call) -> Option<Situation> {
    match *call {
        Call::Acquire { mode: Mode::Exclusive, .. } => {
            (model.taken_as() == Some(Mode::Shared) && model.queue.is_empty()).then_some(WriterBesideReaders)
        }
        Call::Acquire { owner, mode, granted: None } => of_refusal(model, owner, mode),
        Call::Acquire { owner, .. } if !model.holds_of(owner).is_empty() => Some(RetryOfHolder),
        Call::Acquire { owner, .. } if model.queue.iter().skip(1).any(|it| *it == owner) => {
            Some(GrantBehindWaiter)
        }
        Call::Acquire { .. } => (!model.held.is_empty()).then_some(GrantBesideHolder),
        Call::Join { owner, mode: mode @ Mode::Permits(_) } => {
            (model.queue.is_empty() && model.decide(owner, mode).is_none()).then_some(BlockedJoin)
        }
        Call::Release(hold) if model.modes[hold.owner] != Mode::Exclusive && model.ended.contains(&hold) => {
            model.holders(hold.permit).next().map(|_| ReleaseAfterTakeover)
        }
        Call::Force { .. } => (model.held.len() > 1).then_some(ForceBesideHolder),
        _ => None,
    }
}

fn of_refusal(model: &Model, owner: usize, mode: Mode) -> Option<Situation> {
    let without_queue = Model { queue: Vec::new(), ..model.clone() };
    if without_queue.decide(owner, mode).is_some() {
        return Some(RefusalByWaiter);
    }
    if let Mode::Permits(mut permits) = mode
        && permits.capacity < permits.span
    {
        permits.span = permits.capacity;
        return model.decide(owner, Mode::Permits(permits)).map(|_| RefusalByLoweredLimit);
    }
    let without_holders = Model { held: Vec::new(), ..model.clone() };
    without_holders.decide(owner, mode).map(|_| RefusalByHolders)
}

/// How many of `steps` it takes to reach one of the `missing` situations.
pub(super) fn steps_to(missing: &BTreeSet<Situation>, steps: &[Step], promises: Promises) -> Option<usize> {
    let mut model = Model::default();
    for (count, step) in (1..).zip(steps) {
        let Some(call) = model.call(*step, promises) else { continue };
        if of(&model, &call).is_some_and(|situation| missing.contains(&situation)) {
            return Some(count);
        }
        model.apply(&call);
    }
    None
}
