//! Random sequences of steps.

use leasehold_core::{Mode, Permits};
use proptest::prelude::*;

use super::{Primitive, SPAN_MAX};

/// Few enough for a sequence to end before its first queue entry needs a refresh.
const STEPS_MAX: usize = 32;

/// What happens next. A number selects one of the waiters, grants or ended grants, modulo their count.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Try(Mode),
    Join(Mode),
    RetryWaiter(usize),
    RetryHolder(usize),
    Leave(usize),
    Renew(usize),
    RenewEnded(usize),
    Release(usize),
    ReleaseEnded(usize),
    Expire(usize),
    Force { n: usize, keep: bool },
    ForceAll(usize),
}

fn permits(span: u32) -> impl Strategy<Value = Mode> {
    let count = prop_oneof![3 => Just(1), 2 => 2..span];
    // The plain limit, a lowered or paused one, and a caller that may use only the first permit.
    let limit =
        prop_oneof![8 => Just((span, span)), 3 => (0..span).prop_map(|n| (n, n)), 1 => Just((span, 1))];
    (count, limit, prop::bool::weighted(0.1)).prop_map(move |(count, (capacity, usable), spares)| {
        let mut permits = Permits::new(count, span);
        (permits.capacity, permits.usable, permits.spared) = (capacity, usable, spares.into());
        Mode::Permits(permits)
    })
}

pub(super) fn sequences(primitive: Primitive) -> impl Strategy<Value = Vec<Step>> {
    let semaphore = |span| steps(prop_oneof![7 => permits(span), 1 => Just(Mode::Exclusive)].boxed());
    match primitive {
        Primitive::SharedLock => {
            steps(prop_oneof![2 => Just(Mode::Shared), 1 => Just(Mode::Exclusive)].boxed()).boxed()
        }
        Primitive::Semaphore => prop_oneof![2 => semaphore(4), 1 => semaphore(SPAN_MAX)].boxed(),
    }
}

fn steps(mode: BoxedStrategy<Mode>) -> impl Strategy<Value = Vec<Step>> {
    let n = || 0..12usize;
    let step = prop_oneof![
        9 => mode.clone().prop_map(Step::Try),
        4 => mode.prop_map(Step::Join),
        6 => n().prop_map(Step::RetryWaiter),
        2 => n().prop_map(Step::Leave),
        4 => n().prop_map(Step::Release),
        2 => prop_oneof![n().prop_map(Step::RetryHolder), n().prop_map(Step::Renew)],
        2 => prop_oneof![n().prop_map(Step::RenewEnded), n().prop_map(Step::ReleaseEnded)],
        1 => n().prop_map(Step::Expire),
        2 => (n(), prop::bool::weighted(0.3)).prop_map(|(n, keep)| Step::Force { n, keep }),
        1 => n().prop_map(Step::ForceAll),
    ];
    prop::collection::vec(step, 1..=STEPS_MAX)
}
